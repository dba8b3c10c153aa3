import type { JobRow } from "../../api/types";
import { Progress, RelativeTime, StateBadge } from "../../components";
import { formatDuration, formatRate, secondsBetween } from "../../format";
import { jobRowUrl } from "../../router";

export function JobTable({ jobs }: { jobs: JobRow[] }) {
  return (
    <table class="jobs-table" aria-label="Jobs">
      <thead>
        <tr>
          <th>Name</th>
          <th class="jobs-state">State</th>
          <th class="jobs-progress">Progress</th>
          <th class="numeric">Rate</th>
          <th class="numeric">ETA</th>
          <th class="numeric">Duration</th>
          <th class="numeric">Created</th>
        </tr>
      </thead>
      <tbody>
        {jobs.map((job) => (
          <Row key={job.uid} job={job} />
        ))}
      </tbody>
    </table>
  );
}

function Row({ job }: { job: JobRow }) {
  return (
    <tr>
      <td class="jobs-name">
        <a class="object-name" href={jobRowUrl(job)} data-row>
          {job.name}
        </a>
        <div class="small muted">
          {job.namespace}
          {job.cronJob && ` · CronJob ${job.cronJob}`}
          {job.archived && " · archived"}
        </div>
      </td>
      <td class="jobs-state">
        <StateBadge state={job.state} />
      </td>
      <td class="jobs-progress">
        <Progress job={job} />
      </td>
      <td class="numeric" data-label="Rate">
        {job.rate ? formatRate(job.rate) : null}
      </td>
      <td class="numeric" data-label="ETA">
        {job.etaSeconds !== undefined && formatDuration(Math.ceil(job.etaSeconds))}
      </td>
      <td class="numeric" data-label="Duration">
        {formatElapsed(job)}
      </td>
      <td class="numeric muted">
        <RelativeTime time={job.createdAt} />
      </td>
    </tr>
  );
}

function formatElapsed(job: JobRow): string | undefined {
  const { state, finishedAt } = job;
  // The history lists no start time, so the duration of an archived Job includes its wait.
  const startedAt = job.startedAt ?? (job.archived ? job.createdAt : undefined);
  const inProgress = state === "Running" || state === "Waiting";
  if (!startedAt || !(finishedAt || inProgress)) return undefined;
  // A Job's timestamps have a resolution of one second.
  const seconds = Math.floor(secondsBetween(startedAt, finishedAt));
  return seconds < 1 ? "<1s" : formatDuration(seconds);
}
