import { usePoll } from "../../api/poll";
import { usePermissions } from "../../api/session";
import type { CronJobList } from "../../api/types";
import {
  Card,
  CopyCommand,
  EmptyState,
  ErrorState,
  Loading,
  NamespaceFilter,
  useNamespace,
  Warnings,
} from "../../components";
import { useTitle, withQuery } from "../../router";
import { type CronJob, CronJobRow } from "./CronJobRow";
import "./cronjobs.css";

export function CronJobsPage() {
  useTitle("CronJobs");
  const namespace = useNamespace();
  const { data, error } = usePoll<CronJobList>(withQuery("/cronjobs", { namespace }));
  return (
    <>
      <div class="page-header">
        <h1>CronJobs</h1>
        <NamespaceFilter selected={namespace} />
      </div>
      <Warnings warnings={data?.warnings} />
      <Card flush>
        {data ? (
          <CronJobTable cronJobs={data.cronJobs} />
        ) : error ? (
          <ErrorState error={error} />
        ) : (
          <Loading />
        )}
      </Card>
    </>
  );
}

function CronJobTable({ cronJobs }: { cronJobs: CronJob[] }) {
  if (cronJobs.length === 0) {
    return (
      <EmptyState title="No CronJobs">
        <p>A CronJob starts a Job on a schedule. To create one, run:</p>
        <CopyCommand command="piecework submit --name hello --schedule @hourly --image busybox -- date" />
      </EmptyState>
    );
  }
  const namespaces = new Set(cronJobs.map((cronJob) => cronJob.namespace));
  return (
    <table class="cron-table" aria-label="CronJobs">
      <thead>
        <tr>
          <th>Name</th>
          <th>Schedule</th>
          <th>Recent runs, newest first</th>
          <th>Next runs</th>
          <th>
            <span class="visually-hidden">Actions</span>
          </th>
        </tr>
      </thead>
      {[...namespaces].map((namespace) => (
        <NamespaceRows
          key={namespace}
          namespace={namespace}
          cronJobs={cronJobs.filter((cronJob) => cronJob.namespace === namespace)}
        />
      ))}
    </table>
  );
}

/** The rows of one namespace share a request for permissions. */
function NamespaceRows({ namespace, cronJobs }: { namespace: string; cronJobs: CronJob[] }) {
  const checkPermission = usePermissions(namespace);
  return (
    <tbody>
      {cronJobs.map((cronJob) => (
        <CronJobRow key={cronJob.name} cronJob={cronJob} checkPermission={checkPermission} />
      ))}
    </tbody>
  );
}
