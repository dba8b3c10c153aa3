// Names attempts and chooses the one to show first.

import type { Attempt } from "../../api/types";

const STATES_BY_INTEREST = ["Failed", "Running", "Succeeded", "Stopped", "Waiting"];

/** Identifies the cause of an attempt or of a group of failures in a URL. */
export const formatCause = ({ reason = "", exitCode }: { reason?: string; exitCode?: number }) =>
  exitCode === undefined ? reason : `${reason}-${exitCode}`;

/**
 * Chooses among attempts sorted newest first. Unless one has the given cause, a failure comes first
 * if its retry has not started, and an attempt that cannot have output yet comes last.
 */
export function chooseAttempt(attempts: Attempt[], cause?: string): Attempt | undefined {
  const named = attempts.find((attempt) => formatCause(attempt) === cause);
  if (named) return named;
  const latest = new Map<string, Attempt>();
  for (const attempt of attempts) {
    const key = `${attempt.index}/${attempt.container}`;
    if (attempt.state !== "Waiting" && !latest.has(key)) latest.set(key, attempt);
  }
  const rank = (attempt: Attempt) => STATES_BY_INTEREST.indexOf(attempt.state);
  return [...latest.values()].sort((a, b) => rank(a) - rank(b))[0] ?? attempts[0];
}

export function nameAttempt({ index, pod }: Attempt): string {
  return index === undefined ? pod : `Item ${index}`;
}

/** Returns a different name for each attempt. */
export function nameLogFile({ pod, index, container, restart }: Attempt): string {
  const parts = [pod, index !== undefined && `item-${index}`, container, restart > 0 && restart];
  return `${parts.filter(Boolean).join("-")}.log`;
}

export function describeOutcome({ state, reason, exitCode }: Attempt): string {
  const parts: string[] = [state];
  if (reason && ![state, "Error", "Completed"].includes(reason)) parts.push(reason);
  if (exitCode) parts.push(`exit code ${exitCode}`);
  return parts.join(", ");
}

export function isActive({ state }: Attempt): boolean {
  return state === "Running" || state === "Waiting";
}
