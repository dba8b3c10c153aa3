// Writes a finished Indexed Job through the public API, as its controller and agents would.

import { randomUUID } from "node:crypto";

import { expect, type APIRequestContext } from "@playwright/test";

import { buildJobSpec } from "./workload";

const JOBS = "/apis/batch/v1/namespaces/default/jobs";
const PODS = "/api/v1/namespaces/default/pods";
const RECORDS = "/apis/piecework.dev/v1/namespaces/default/jobrecords";
const PARALLELISM = 32;
const ATTEMPTS_PER_REPORT = 1000;
const MIB = 2 ** 20;

/** Two indexes in each hundred fail, at varying positions. */
const hasFailed = (index: number) => index % 50 === (Math.floor(index / 50) * 37 + 11) % 50;

/**
 * Archives one attempt for each index, and stores the Pods of the failed ones. The server must run
 * without controllers.
 */
export async function createSyntheticJob(api: APIRequestContext, name: string, size: number) {
  const send = async (method: string, path: string, data: object) => {
    const response = await api.fetch(path, { method, data, timeout: 0 });
    await expect(response).toBeOK();
    return response.json();
  };
  const job = await send("POST", JOBS, {
    metadata: { name },
    spec: {
      template: buildJobSpec("simulate").template,
      completionMode: "Indexed",
      completions: size,
      parallelism: PARALLELISM,
      backoffLimitPerIndex: 0,
    },
  });
  const { uid } = job.metadata;
  const start = Date.now() - (Math.ceil(size / PARALLELISM) + 1) * 10_000;
  const attempts = Array.from({ length: size }, (_, index) => buildAttempt(name, index, start));

  const storePod = async (attempt: ReturnType<typeof buildAttempt>) => {
    const index = { "batch.kubernetes.io/job-completion-index": String(attempt.index) };
    const pod = await send("POST", PODS, {
      metadata: {
        name: attempt.pod,
        labels: { ...job.spec.template.metadata.labels, ...index },
        annotations: index,
        ownerReferences: [{ apiVersion: "batch/v1", kind: "Job", name, uid, controller: true }],
      },
      spec: { ...job.spec.template.spec, nodeName: attempt.node },
    });
    attempt.podUid = pod.metadata.uid;
    const { exitCode, reason, startedAt, finishedAt } = attempt;
    const state = { terminated: { exitCode, reason, startedAt, finishedAt } };
    const status = { ...pod.status, phase: "Failed", containerStatuses: [{ name: "main", state }] };
    await send("PUT", `${PODS}/${attempt.pod}/status`, { ...pod, status });
  };
  for (let first = 0; first < size; first += ATTEMPTS_PER_REPORT) {
    const items = attempts.slice(first, first + ATTEMPTS_PER_REPORT);
    await Promise.all(items.filter((attempt) => attempt.failed).map(storePod));
    await send("POST", `${RECORDS}/${uid}/attempts`, { items });
  }

  const failed = attempts.map((attempt) => attempt.index).filter(hasFailed);
  const status = {
    startTime: new Date(start),
    succeeded: size - failed.length,
    failed: failed.length,
    completedIndexes: formatComplement(failed, size),
    failedIndexes: failed.join(),
    conditions: ["FailureTarget", "Failed"].map((type) => ({
      type,
      status: "True",
      reason: "FailedIndexes",
      message: "Job has failed indexes",
      lastTransitionTime: new Date(),
    })),
  };
  await send("PUT", `${JOBS}/${name}/status`, { ...job, status });
}

function buildAttempt(job: string, index: number, jobStart: number) {
  const created = jobStart + Math.floor(index / PARALLELISM) * 10_000;
  const milliseconds = 2000 + ((index * 7919) % 4000) + ((index * 613) % 3000);
  const failure =
    index % 100 < 50 ? { exitCode: 3, reason: "Error" } : { exitCode: 137, reason: "OOMKilled" };
  return {
    index,
    pod: `${job}-${index}`,
    podUid: randomUUID(),
    container: "main",
    node: `worker-${index % 4}`,
    createdAt: new Date(created),
    startedAt: new Date(created + 500),
    finishedAt: new Date(created + 500 + milliseconds),
    failed: hasFailed(index),
    ...(hasFailed(index) ? failure : { exitCode: 0, reason: "Completed" }),
    cpuMicroseconds: milliseconds * (600 + ((index * 31) % 400)),
    peakMemoryBytes: (100 + ((index * 53) % 150)) * MIB,
  };
}

/** Formats the indexes below `size` that are not in the sorted list `excluded`. */
function formatComplement(excluded: number[], size: number): string {
  const ranges = [];
  let first = 0;
  for (const end of [...excluded, size]) {
    if (end > first) ranges.push(end - first === 1 ? `${first}` : `${first}-${end - 1}`);
    first = end + 1;
  }
  return ranges.join();
}
