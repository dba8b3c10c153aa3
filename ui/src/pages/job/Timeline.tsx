// The latest attempts of a Job by node.

import { useMemo } from "preact/hooks";
import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { AttemptList, JobRow } from "../../api/types";
import { Card, Icon, Warnings } from "../../components";
import { formatDuration, formatTime, pluralize } from "../../format";
import { navigate } from "../../router";
import { useSize } from "../../size";
import { describeOutcome, nameAttempt } from "../logs/attempts";
import type { ChartSectionProps } from "./chart";
import { attemptUrl } from "./links";
import { type Bar, chooseTicks, layOutTimeline, type TimelineLayout } from "./timeline-model";

const MAX_ATTEMPTS = 300;
/** In CSS pixels. */
const LANE_HEIGHT = { min: 5, max: 22, total: 260 };
const MIN_TICK_DISTANCE = 80;
const LEGEND = [
  "back-off",
  "queued",
  "pulling",
  "starting",
  "running",
  "succeeded",
  "failed",
  "stopped",
];

export function Timeline({ job, intervalMs, shownWarnings }: ChartSectionProps) {
  const path = `${jobPath(job.namespace, job.uid)}/attempts?lastRunOnly=true&limit=${MAX_ATTEMPTS}`;
  const { data, error } = usePoll<AttemptList>(path, { intervalMs });
  // The Job is polled more often than its attempts, and must not render them again each time.
  const view = useMemo(() => {
    const layout = layOutTimeline(data?.attempts ?? [], Date.now());
    return layout.nodes.length > 0 && <Chart job={job} layout={layout} />;
  }, [data]);

  const controls = data && view && (
    <span class="small muted">
      {data.hasMore && "Latest "}
      {pluralize(data.attempts.length, "attempt")}
    </span>
  );
  const emptyText = job.finishedAt ? "No attempts are on record." : "No attempts yet.";
  return (
    <>
      <Warnings warnings={data?.warnings.filter((warning) => !shownWarnings.includes(warning))} />
      <Card title="Timeline" actions={controls} flush>
        {view || <p class="card-body muted">{data ? emptyText : (error?.message ?? "Loading…")}</p>}
      </Card>
    </>
  );
}

interface ViewProps {
  job: JobRow;
  layout: TimelineLayout;
}

const toPercent = (fraction: number) => `${100 * fraction}%`;

function describePhases({ segments }: Bar): string {
  return segments
    .map(({ phase, start, end }) => `${phase} ${formatDuration((end - start) / 1000)}`)
    .join(", ");
}

function Chart({ job, layout }: ViewProps) {
  const { ref, width } = useSize();
  const { start, end, nodes } = layout;
  const ticks = chooseTicks(end - start, Math.max(2, Math.floor(width / MIN_TICK_DISTANCE)));
  const laneCount = nodes.flatMap((node) => node.lanes).length;
  const { min, max, total } = LANE_HEIGHT;
  const height = `${Math.max(min, Math.min(max, Math.floor(total / laneCount)))}px`;
  return (
    <div class="card-body">
      <div
        class="timeline-nodes"
        role="img"
        tabIndex={0}
        aria-label="Attempts by node over time. The Results table lists the items."
      >
        {nodes.map(({ name, lanes }) => (
          <div key={name} class="timeline-row">
            <div class="timeline-name" title={name}>
              {name || "Not scheduled"}
            </div>
            <div
              class="timeline-lanes"
              style={{ backgroundSize: toPercent((ticks[1] ?? 0) / (end - start)) }}
            >
              {lanes.map((lane) => (
                <div class="timeline-lane" style={{ height }}>
                  {lane.map((bar) => (
                    <AttemptBar key={bar.attempt.id} job={job} layout={layout} bar={bar} />
                  ))}
                </div>
              ))}
            </div>
          </div>
        ))}
      </div>
      <div class="timeline-row" aria-hidden="true">
        <div ref={ref} class="timeline-axis">
          {ticks.map((tick) => (
            <span style={{ left: toPercent(tick / (end - start)) }}>
              {formatDuration(tick / 1000)}
            </span>
          ))}
        </div>
      </div>
      <div class="chart-footer">
        <ul class="chart-legend">
          {LEGEND.map((kind) => (
            <li>
              <Segment kind={kind} />
              {kind}
            </li>
          ))}
        </ul>
        <span>From {formatTime(new Date(start).toISOString())}</span>
      </div>
    </div>
  );
}

function AttemptBar({ job, layout, bar }: ViewProps & { bar: Bar }) {
  const { attempt, segments } = bar;
  const duration = layout.end - layout.start;
  const title = `${nameAttempt(attempt)}: ${describeOutcome(attempt)}\n${describePhases(bar)}`;
  return (
    <div class="timeline-bar" title={title} onClick={() => navigate(attemptUrl(job, attempt))}>
      {segments.map(({ phase, start, end }) => (
        <Segment
          kind={phase === "running" ? attempt.state.toLowerCase() : phase}
          style={{
            left: toPercent((start - layout.start) / duration),
            width: toPercent((end - start) / duration),
          }}
        />
      ))}
    </div>
  );
}

function Segment({ kind, style }: { kind: string; style?: Record<string, string> }) {
  return (
    <span class={`phase phase-${kind}`} style={style}>
      {kind === "failed" && <Icon name="cross" />}
      {kind === "running" && <Icon name="play" />}
    </span>
  );
}
