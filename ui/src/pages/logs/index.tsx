// The logs of a Job: a list of attempts and the output of one of them.

import { useRef } from "preact/hooks";
import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { Attempt, AttemptList, JobRow } from "../../api/types";
import { EmptyState, ErrorState, Loading, Notice, Warnings } from "../../components";
import { jobUrl, useQuery, useTitle, withQuery } from "../../router";
import { logsUrl } from "../job/links";
import { type AttemptFilter, AttemptPicker } from "./AttemptPicker";
import { chooseAttempt } from "./attempts";
import { LogViewer } from "./LogViewer";
import "./logs.css";

const MAX_ATTEMPTS = 200;
const ATTEMPTS_POLL = { intervalMs: 2000 };

export function LogsPage({ namespace, jobRef }: { namespace: string; jobRef: string }) {
  const { index, pod, failed, run, cause, attempt } = Object.fromEntries(useQuery());
  const filter: AttemptFilter = { index, pod, failed: failed === "true" || undefined };
  const isIndexValid = !index || /^\d{1,9}$/.test(index);
  const path = `${jobPath(namespace, jobRef)}/attempts`;
  const { data, error, selected } = useAttempts(
    isIndexValid ? path : undefined,
    { ...filter, run },
    { attempt, cause },
  );
  // The heading keeps the Job's name while another filter loads.
  const job = useRef<JobRow | undefined>(undefined);
  job.current = data?.job ?? job.current;
  const name = job.current?.name ?? "Job";
  useTitle(`Logs of ${name}`);

  function renderContent() {
    if (!isIndexValid) {
      return (
        <EmptyState title={`There is no item ${index}`}>
          <p>An index is a whole number, starting at 0.</p>
        </EmptyState>
      );
    }
    if (selected) return <LogViewer key={selected.id} job={job.current!} attempt={selected} />;
    if (!data) return error ? <ErrorState error={error} /> : <Loading />;
    return <NoAttempts job={data.job} filtered={!!(attempt || index || pod || failed)} />;
  }

  return (
    <div class="stack">
      <div class="page-header">
        <div class="row">
          <a class="breadcrumb" href={withQuery("/", { namespace })}>
            {namespace}
          </a>
          <a class="breadcrumb" href={jobUrl(namespace, jobRef)}>
            {name}
          </a>
          <h1>Logs</h1>
        </div>
      </div>
      {run && job.current && (
        <Notice kind="info">
          These are the items and logs as of the run {job.current.runName}.{" "}
          <a href={logsUrl(job.current)}>Show the current ones</a>
        </Notice>
      )}
      <Warnings warnings={data?.warnings} />
      <div class="logs">
        <AttemptPicker list={data} filter={filter} selected={selected} />
        <div class="card log-viewer">{renderContent()}</div>
      </div>
    </div>
  );
}

function NoAttempts({ job, filtered }: { job: JobRow; filtered: boolean }) {
  return (
    <EmptyState title={filtered ? "No matching attempt" : "No attempts"}>
      <p>
        {job.finishedAt
          ? "Nothing ran, or its record is no longer kept."
          : "The log appears here as soon as there is one."}
      </p>
      {filtered ? (
        <a href={logsUrl(job)}>Show all attempts</a>
      ) : (
        <a href={jobUrl(job.namespace, job.uid)}>See why</a>
      )}
    </EmptyState>
  );
}

/** Lists attempts and selects one, which stays selected when newer ones push it off the list. */
function useAttempts(
  path: string | undefined,
  filter: AttemptFilter & { run?: string },
  { attempt: requested, cause }: { attempt?: string; cause?: string },
) {
  const listPath = path && withQuery(path, { ...filter, limit: MAX_ATTEMPTS });
  const list = usePoll<AttemptList>(listPath, ATTEMPTS_POLL);
  const memory = useRef<{ key?: string; attempt?: Attempt }>({});
  const key = requested ?? listPath;
  const previous = memory.current.key === key ? memory.current.attempt : undefined;
  const id = requested ?? previous?.id;
  const find = (list?: AttemptList) => list?.attempts.find((attempt) => attempt.id === id);

  const listed = find(list.data);
  // The ID ends with the index in its run, if there is one (spec/history.md 1).
  const index = previous?.index ?? id?.split(".")[3];
  const narrowPath = path && withQuery(path, { run: filter.run, pod: previous?.pod, index });
  const narrow = usePoll<AttemptList>(
    id && list.data && !listed ? narrowPath : undefined,
    ATTEMPTS_POLL,
  );
  const known = listed ?? (narrow.data ? find(narrow.data) : previous);
  const selected = requested ? known : (known ?? chooseAttempt(list.data?.attempts ?? [], cause));
  // An attempt that is still waiting gives way to one that has started.
  memory.current = requested || selected?.state !== "Waiting" ? { key, attempt: selected } : {};
  return { ...list, selected };
}
