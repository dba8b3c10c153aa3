// The page of one Job. Only the first request is needed to make it usable.

import { useLayoutEffect, useState } from "preact/hooks";
import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { JobDetail, Verdict } from "../../api/types";
import { ErrorState, Loading, Warnings } from "../../components";
import { useTitle } from "../../router";
import { Dependencies, Events, Manifest, Runs } from "./Details";
import { Header } from "./Header";
import { ItemGrid } from "./ItemGrid";
import { ItemTable } from "./ItemTable";
import { Statistics } from "./Statistics";
import { Timeline } from "./Timeline";
import { VerdictNotice } from "./Verdict";
import { Why } from "./Why";
import { Workload } from "./Workload";
import "./job.css";
import "./charts.css";

const ACTIVE_CHART_INTERVAL_MS = 4000;
const FINISHED_CHART_INTERVAL_MS = 15_000;

export function JobPage({ namespace, jobRef }: { namespace: string; jobRef: string }) {
  const { data, error } = usePoll<JobDetail>(jobPath(namespace, jobRef));
  useTitle(data?.job.name ?? jobRef);
  // The key closes any dialog if another Job takes over the name.
  if (data) return <JobView key={data.job.uid} detail={data} />;
  if (!error) return <Loading />;
  return (
    <>
      <h1>{jobRef}</h1>
      <ErrorState error={error}>
        <a href="/">Show all Jobs</a>
      </ErrorState>
    </>
  );
}

function JobView({ detail }: { detail: JobDetail }) {
  const { job, indexes } = detail;
  const [gridDrawn, setGridDrawn] = useState(false);
  const usable = gridDrawn || !indexes?.all;
  useLayoutEffect(() => {
    if (usable) performance.mark("job-usable");
  }, [usable]);

  const intervalMs = job.finishedAt ? FINISHED_CHART_INTERVAL_MS : ACTIVE_CHART_INTERVAL_MS;
  const verdict = usePoll<Verdict>(`${jobPath(job.namespace, job.uid)}/verdict`, { intervalMs });
  const isInDoubt = !!(verdict.data?.stale || verdict.data?.lost);
  return (
    <div class="stack">
      <Header detail={detail} isInDoubt={isInDoubt} />
      <Warnings warnings={detail.warnings} />
      <VerdictNotice job={job} verdict={verdict} />
      <Why job={job} explanation={detail.explanation} isInDoubt={isInDoubt} />
      {!job.finishedAt && <Workload detail={detail} />}
      {indexes?.all && <ItemGrid job={job} indexes={indexes} onDrawn={() => setGridDrawn(true)} />}
      <ItemTable job={job} intervalMs={intervalMs} />
      <Runs detail={detail} />
      {job.runNumber > 0 && <h2>Last run only: {job.runName}</h2>}
      <Timeline job={job} intervalMs={intervalMs} shownWarnings={detail.warnings} />
      <Statistics job={job} intervalMs={intervalMs} shownWarnings={detail.warnings} />
      {job.finishedAt && <Workload detail={detail} />}
      <Dependencies detail={detail} />
      {job.command ? (
        <details>
          <summary class="muted">Kubernetes Events</summary>
          <Events detail={detail} />
        </details>
      ) : (
        <Events detail={detail} />
      )}
      <Manifest detail={detail} />
    </div>
  );
}
