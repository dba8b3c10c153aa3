import type { Attempt, JobRow } from "../../api/types";
import { jobUrl, type Query, withQuery } from "../../router";

/** Uses the UID, because a later Job may have the same name. */
export function logsUrl(job: JobRow, query: Query = {}): string {
  return withQuery(`${jobUrl(job.namespace, job.uid)}/logs`, query);
}

/** The log of an item, by its index in the sweep. */
export function itemUrl(job: JobRow, index: number, query: Query = {}): string {
  return logsUrl(job, { index, ...query });
}

export function attemptUrl(job: JobRow, { id, index, pod }: Attempt): string {
  return logsUrl(job, index === undefined ? { pod, attempt: id } : { index, attempt: id });
}
