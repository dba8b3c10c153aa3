import type { Attempt, ItemState, JobRow, JobState } from "../api/types";
import { Icon, type IconName } from "./Icon";

type State = JobState | ItemState | Attempt["state"];

export interface Appearance {
  /** Selects a `tone-*` class of theme.css. */
  tone: "neutral" | "accent" | "success" | "danger" | "warning";
  icon: IconName;
}

export const STATE_APPEARANCE: Record<State, Appearance> = {
  Running: { tone: "accent", icon: "play" },
  Waiting: { tone: "warning", icon: "clock" },
  Pending: { tone: "neutral", icon: "clock" },
  NotStarted: { tone: "neutral", icon: "cancel" },
  Suspended: { tone: "neutral", icon: "pause" },
  Complete: { tone: "success", icon: "check" },
  Succeeded: { tone: "success", icon: "check" },
  Failed: { tone: "danger", icon: "cross" },
  Cancelled: { tone: "neutral", icon: "cancel" },
  Stopped: { tone: "neutral", icon: "cancel" },
  Interrupted: { tone: "warning", icon: "warning" },
};

/** Whether a `piecework run` is still running the Job, of which the server has only the record. */
export const isLocalRun = ({ archived, state }: JobRow) =>
  archived && ["Running", "Waiting", "Suspended"].includes(state);

export function Badge({ tone, icon, children }: Appearance & { children: string }) {
  return (
    <span class={`badge tone-${tone}`}>
      <Icon name={icon} />
      {children}
    </span>
  );
}

export function StateBadge({ state }: { state: State }) {
  return (
    <Badge {...STATE_APPEARANCE[state]}>{state === "NotStarted" ? "Not started" : state}</Badge>
  );
}
