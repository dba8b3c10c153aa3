import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { JobRow } from "../../api/types";
import { isLocalRun, Progress, RelativeTime, SortHeader, StateBadge } from "../../components";
import { formatDuration, formatRate, secondsBetween } from "../../format";
import { jobRowUrl, setQuery, useQuery } from "../../router";
import { BulkActions } from "./BulkActions";

/** `descends` is the direction of the gateway's order without `reverse`. */
const COLUMNS = [
  { title: "Name", classes: undefined, descends: false },
  { title: "Owner", classes: "jobs-owner", descends: false },
  { title: "State", classes: "jobs-state", descends: false },
  { title: "Progress", classes: "jobs-progress", descends: true },
  ...["Rate", "ETA", "Duration", "Created"].map((title) => ({
    title,
    classes: "numeric",
    descends: true,
  })),
];

export function JobTable({ jobs }: { jobs: JobRow[] }) {
  const query = useQuery();
  const [uids, setUids] = useState(new Set<string>());
  const select = (rows: JobRow[]) => setUids(new Set(rows.map((job) => job.originalUid)));
  // A Job that a filter hides is never acted on.
  const selectable = jobs.filter((job) => !job.archived);
  const selected = selectable.filter((job) => uids.has(job.originalUid));
  const hasOwners =
    query.get("sort") === "owner" || jobs.some((job) => job.owner !== jobs[0]?.owner);

  function renderCheckbox(label: string, rows: JobRow[]) {
    const checked = rows.length > 0 && rows.every((job) => uids.has(job.originalUid));
    const toggle = () =>
      select(checked ? selected.filter((job) => !rows.includes(job)) : [...selected, ...rows]);
    return (
      <input
        type="checkbox"
        aria-label={label}
        checked={checked}
        disabled={rows.length === 0}
        onChange={toggle}
      />
    );
  }

  function renderHeader({ title, classes, descends }: (typeof COLUMNS)[number]) {
    const sort = title.toLowerCase();
    const sorted = sort === (query.get("sort") ?? "created");
    const reversed = query.get("reverse") === "true";
    return (
      <SortHeader
        title={title}
        class={classes}
        descending={sorted ? descends !== reversed : undefined}
        onClick={() => setQuery({ sort, reverse: (sorted && !reversed) || undefined })}
      />
    );
  }

  return (
    <>
      <table class="jobs-table" aria-label="Jobs">
        <thead>
          <tr>
            <td class="jobs-select">{renderCheckbox("Select all", selectable)}</td>
            {COLUMNS.filter(({ title }) => hasOwners || title !== "Owner").map(renderHeader)}
          </tr>
        </thead>
        <tbody>
          {jobs.map((job) => (
            <Row
              key={job.originalUid}
              job={job}
              showOwner={hasOwners}
              checkbox={renderCheckbox(`Select ${job.name}`, job.archived ? [] : [job])}
            />
          ))}
        </tbody>
      </table>
      <BulkActions jobs={selected} onDone={select} />
    </>
  );
}

function Row(props: { job: JobRow; showOwner: boolean; checkbox: ComponentChildren }) {
  const { job, showOwner, checkbox } = props;
  return (
    <tr>
      <td class="jobs-select">{checkbox}</td>
      <td class="jobs-name">
        <a class="object-name" href={jobRowUrl(job)} title={job.command} data-row>
          {job.name}
        </a>
        {job.command && <code class="small jobs-command">{job.command}</code>}
        <div class="small muted">
          {job.namespace}
          {job.directory && ` · ${job.directory}`}
          {job.runNumber > 0 && ` · ${job.runNumber + 1} runs`}
          {job.cronJob && ` · CronJob ${job.cronJob}`}
          {job.controller && ` · ${job.controller.replace("/", " ")}`}
          {job.archived && (isLocalRun(job) ? " · local run" : " · archived")}
        </div>
      </td>
      {showOwner && (
        <td class="jobs-owner" data-label="Owner" title={job.owner}>
          {job.owner}
        </td>
      )}
      <td class="jobs-state">
        <StateBadge state={job.state} />
      </td>
      <td class="jobs-progress">
        <Progress job={job} />
        {job.waitsFor && (
          <div class="small jobs-reason" title={job.waitsFor}>
            Waits for {job.waitsFor}
          </div>
        )}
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
  const { state, startedAt, finishedAt } = job;
  const inProgress = state === "Running" || state === "Waiting";
  if (!startedAt || !(finishedAt || inProgress)) return undefined;
  // A Job's timestamps have a resolution of one second.
  const seconds = Math.floor(secondsBetween(startedAt, finishedAt));
  return seconds < 1 ? "<1s" : formatDuration(seconds);
}
