// The logs of a Job: a list of attempts and the output of one of them.

import { useLayoutEffect, useRef } from "preact/hooks";
import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { Attempt, AttemptList, JobRow, RunLocation } from "../../api/types";
import { EmptyState, ErrorState, Loading, Warnings } from "../../components";
import { jobUrl, redirect, useQuery, useTitle, withQuery } from "../../router";
import { logsUrl } from "../job/links";
import { type AttemptFilter, AttemptPicker } from "./AttemptPicker";
import { chooseAttempt } from "./attempts";
import { LogViewer } from "./LogViewer";
import "./logs.css";

const MAX_ATTEMPTS = 200;
const ATTEMPTS_POLL = { intervalMs: 2000 };
const JOB_POLL = { intervalMs: 10_000 };

export function LogsPage({ namespace, jobRef }: { namespace: string; jobRef: string }) {
  const { item, failed } = Object.fromEntries(useQuery());
  const path = withQuery(`${jobPath(namespace, jobRef)}/run`, { item });
  const { data, error } = usePoll<RunLocation>(path, JOB_POLL);
  useLayoutEffect(() => {
    if (data && item) redirect(logsUrl(data.job, { index: data.index ?? item, failed }));
  }, [data]);
  const name = data?.job.name ?? "Job";
  useTitle(`Logs of ${name}`);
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
          {!!data?.job.runNumber && <span class="muted">of {data.job.runName}</span>}
        </div>
      </div>
      {data && !item ? (
        <JobLogs key={data.job.uid} job={data.job} />
      ) : error ? (
        <ErrorState error={error} />
      ) : (
        <Loading />
      )}
    </div>
  );
}

function JobLogs({ job }: { job: JobRow }) {
  const query = useQuery();
  const filter: AttemptFilter = {
    index: query.get("index") ?? undefined,
    pod: query.get("pod") ?? undefined,
    failed: query.get("failed") === "true" || undefined,
  };
  const requested = query.get("attempt");
  const { data, error, selected } = useAttempts(job, filter, requested);
  const filtered = requested || Object.values(filter).some(Boolean);

  function renderContent() {
    if (selected) return <LogViewer key={selected.id} job={job} attempt={selected} />;
    if (!data) return error ? <ErrorState error={error} /> : <Loading />;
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

  return (
    <>
      <Warnings warnings={data?.warnings} />
      <div class="logs">
        <AttemptPicker list={data} filter={filter} selected={selected} />
        <div class="card log-viewer">{renderContent()}</div>
      </div>
    </>
  );
}

/** Lists attempts and selects one, which stays selected when newer ones push it off the list. */
function useAttempts(job: JobRow, filter: AttemptFilter, requested: string | null) {
  const path = `${jobPath(job.namespace, job.uid)}/attempts`;
  const listPath = withQuery(path, { ...filter, limit: MAX_ATTEMPTS, earlier: true });
  const list = usePoll<AttemptList>(listPath, ATTEMPTS_POLL);
  const memory = useRef<{ key?: string; attempt?: Attempt }>({});
  const key = requested ?? listPath;
  const previous = memory.current.key === key ? memory.current.attempt : undefined;
  const id = requested ?? previous?.id;
  const find = (list?: AttemptList) => list?.attempts.find((attempt) => attempt.id === id);

  const listed = find(list.data);
  // The ID ends with the index, if there is one (spec/history.md 1).
  const narrowPath = withQuery(path, { pod: previous?.pod, index: id?.split(".")[3] });
  const narrow = usePoll<AttemptList>(
    id && list.data && !listed ? narrowPath : undefined,
    ATTEMPTS_POLL,
  );
  const known = listed ?? (narrow.data ? find(narrow.data) : previous);
  const selected = requested ? known : (known ?? chooseAttempt(list.data?.attempts ?? []));
  // An attempt that is still waiting gives way to one that has started.
  memory.current = requested || selected?.state !== "Waiting" ? { key, attempt: selected } : {};
  return { ...list, selected };
}
