import { useSession } from "../api/session";
import type { JobRow } from "../api/types";
import { jobRowUrl, jobUrl } from "../router";

/** A link, or only the name if the object is outside a confined user's namespace. */
export function ObjectLink(props: { namespace: string; href: string; children: string }) {
  const { confined, defaultNamespace } = useSession();
  if (confined && props.namespace !== defaultNamespace)
    return <span class="object-name">{props.children}</span>;
  return (
    <a class="object-name" href={props.href} data-row>
      {props.children}
    </a>
  );
}

interface RunLinkProps {
  namespace: string;
  /** The name of one run. */
  name: string;
  /** The rows that the user may read, by `NAMESPACE/NAME` of their run. */
  jobs: Record<string, JobRow>;
}

/** Links to the Job that a run belongs to, under the name that the list of Jobs gives it. */
export function RunLink({ namespace, name, jobs }: RunLinkProps) {
  const job = jobs[`${namespace}/${name}`];
  return (
    <ObjectLink namespace={namespace} href={job ? jobRowUrl(job) : jobUrl(namespace, name)}>
      {job?.name ?? name}
    </ObjectLink>
  );
}
