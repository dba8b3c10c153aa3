// Packs attempts into lanes by node. Times are in milliseconds.

import type { Attempt } from "../../api/types";

export type Phase = Attempt["phases"][number]["phase"];

export interface Bar {
  attempt: Attempt;
  start: number;
  end: number;
  segments: { phase: Phase; start: number; end: number }[];
}

export interface TimelineLayout {
  start: number;
  end: number;
  /** By name, which is empty for unscheduled attempts. The bars of a lane do not overlap. */
  nodes: { name: string; lanes: Bar[][] }[];
}

const DAY_SECONDS = 86_400;
const TICK_SECONDS = [
  0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200,
  21_600, 43_200,
];

/** Phases that have not ended last until `now`. */
export function layOutTimeline(attempts: Attempt[], now: number): TimelineLayout {
  const bars = attempts
    .filter((attempt) => attempt.phases.length > 0)
    .map((attempt) => measureAttempt(attempt, now))
    .sort(
      (a, b) => findLatestStart(a) - findLatestStart(b) || a.attempt.id.localeCompare(b.attempt.id),
    );
  const lanesByNode = new Map<string, Bar[][]>();
  for (const bar of bars) {
    const name = bar.attempt.node ?? "";
    const lanes = lanesByNode.get(name) ?? [];
    const freeLane = lanes.find((lane) => lane.at(-1)!.end <= findLatestStart(bar));
    if (freeLane) {
      bar.start = bar.segments[0]!.start = Math.max(bar.start, freeLane.at(-1)!.end);
      freeLane.push(bar);
    } else {
      lanes.push([bar]);
    }
    lanesByNode.set(name, lanes);
  }
  const nodes = [...lanesByNode].map(([name, lanes]) => ({ name, lanes }));
  nodes.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const start = bars.length > 0 ? Math.min(...bars.map((bar) => bar.start)) : now;
  return { start, end: Math.max(start + 1, ...bars.map((bar) => bar.end)), nodes };
}

/** A Pod's creation time is rounded down to seconds, so consecutive Pods can seem to overlap. */
function findLatestStart({ start, segments: [first] }: Bar): number {
  return first?.phase === "queued" && start % 1000 === 0 ? Math.min(first.end, start + 999) : start;
}

function measureAttempt(attempt: Attempt, now: number): Bar {
  const segments = attempt.phases.map(({ phase, start, end }) => ({
    phase,
    start: Date.parse(start),
    // The clocks of the browser, the server and the node can differ.
    end: Math.max(Date.parse(start), end ? Date.parse(end) : now),
  }));
  const start = Math.min(...segments.map((segment) => segment.start));
  return { attempt, segments, start, end: Math.max(...segments.map((segment) => segment.end)) };
}

/** Returns at most `limit` round offsets below `duration`, starting with 0. */
export function chooseTicks(duration: number, limit: number): number[] {
  const seconds = duration / 1000 / limit;
  const step =
    1000 *
    (TICK_SECONDS.find((step) => step >= seconds) ??
      Math.ceil(seconds / DAY_SECONDS) * DAY_SECONDS);
  return Array.from({ length: Math.ceil(duration / step) }, (_, tick) => tick * step);
}
