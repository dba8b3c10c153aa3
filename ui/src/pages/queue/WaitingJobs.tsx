import type { WaitingJob } from "../../api/types";
import { Card, RelativeTime } from "../../components";
import { formatCount } from "../../format";
import { jobUrl } from "../../router";
import { ObjectLink } from "./ObjectLink";

export function WaitingJobs({ jobs, omitted }: { jobs: WaitingJob[]; omitted: number }) {
  const limit = omitted > 0 && (
    <span class="small muted">
      Showing {formatCount(jobs.length)} of {formatCount(jobs.length + omitted)}: the oldest for
      each namespace and reason
    </span>
  );
  return (
    <Card title="Waiting Jobs" actions={limit} flush>
      {jobs.length === 0 ? (
        <p class="card-body muted">No Jobs are waiting.</p>
      ) : (
        <table class="queue-table">
          <thead>
            <tr>
              <th>Name</th>
              <th class="queue-wide">Waits for</th>
              <th class="numeric">Running Pods</th>
              <th class="numeric">Waiting Pods</th>
              <th class="numeric">Created</th>
            </tr>
          </thead>
          <tbody>
            {jobs.map((job) => (
              <Row key={`${job.namespace}/${job.name}`} job={job} />
            ))}
          </tbody>
        </table>
      )}
    </Card>
  );
}

function Row({ job }: { job: WaitingJob }) {
  return (
    <tr>
      <td>
        <ObjectLink namespace={job.namespace} href={jobUrl(job.namespace, job.name)}>
          {job.name}
        </ObjectLink>
        <div class="small muted">
          {job.namespace}
          {job.owner && job.owner !== job.namespace && ` · ${job.owner}`}
        </div>
      </td>
      <td class="queue-wide" data-label="Waits for">
        {job.message}
      </td>
      <td class="numeric" data-label="Running Pods">
        {formatCount(job.runningPods)}
      </td>
      <td class="numeric" data-label="Waiting Pods">
        {formatCount(job.waitingPods)}
      </td>
      <td class="numeric muted">{job.created && <RelativeTime time={job.created} />}</td>
    </tr>
  );
}
