import { useErrorBoundary } from "preact/hooks";
import { useSession } from "../api/session";
import { Button } from "../components";
import { CronJobsPage } from "../pages/cronjobs";
import { JobPage } from "../pages/job";
import { JobsPage } from "../pages/jobs";
import { LogsPage } from "../pages/logs";
import { NodesPage } from "../pages/nodes";
import { QueuePage } from "../pages/queue";
import { SubmitPage } from "../pages/submit";
import { UsagePage } from "../pages/usage";
import { MessagePage } from "./MessagePage";

const JOB_ROUTE = /^\/jobs\/([\w.-]+)\/([\w.-]+)(\/logs)?$/;

const SERVER_PAGES = new Map([
  ["/cronjobs", CronJobsPage],
  ["/nodes", NodesPage],
  ["/queue", QueuePage],
  ["/submit", SubmitPage],
  ["/usage", UsagePage],
]);

export function Routes({ pathname }: { pathname: string }) {
  const { mode, server } = useSession();
  const [error, reset] = useErrorBoundary(reportError);
  if (error) {
    return (
      <MessagePage title="This page could not be displayed">
        <p>{String(error)}</p>
        <Button onClick={reset}>Try again</Button>
      </MessagePage>
    );
  }

  const path = pathname.replace(/\/$/, "");
  if (path === "" || path === "/jobs") return <JobsPage />;

  const [, namespace, jobRef, logs] = JOB_ROUTE.exec(path) ?? [];
  if (namespace && jobRef) {
    const Page = logs ? LogsPage : JobPage;
    return <Page namespace={namespace} jobRef={jobRef} />;
  }

  const Page = SERVER_PAGES.get(path);
  if (!Page)
    return (
      <MessagePage title="Page not found">
        <a class="button" href="/">
          Go to Jobs
        </a>
      </MessagePage>
    );
  if (mode !== "history") return <Page />;
  return (
    <MessagePage title="This page needs a server">
      <p class="sentence">{server}.</p>
      <p>The page appears as soon as the server runs.</p>
    </MessagePage>
  );
}
