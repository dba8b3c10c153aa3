import { useSession } from "../../api/session";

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
