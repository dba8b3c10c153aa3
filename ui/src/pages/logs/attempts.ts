// Names attempts and chooses the one to show first.

import type { Attempt } from "../../api/types";

const STATES_BY_INTEREST = ["Failed", "Running", "Succeeded", "Stopped", "Waiting"];

/**
 * Chooses among attempts sorted newest first. A failure comes first unless its retry has started,
 * and an attempt that cannot have output yet comes last.
 */
export function chooseAttempt(attempts: Attempt[]): Attempt | undefined {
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

export function describeOutcome({ state, reason, exitCode }: Attempt): string {
  const parts: string[] = [state];
  if (reason && ![state, "Error", "Completed"].includes(reason)) parts.push(reason);
  if (exitCode) parts.push(`exit code ${exitCode}`);
  return parts.join(", ");
}

export function isActive({ state }: Attempt): boolean {
  return state === "Running" || state === "Waiting";
}
