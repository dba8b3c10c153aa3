// A server whose GPUs are shared by two namespaces.

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import type { Installation } from "./installation";

/** The minor numbers of /dev/{null,zero,full,urandom}, which stand in for GPUs. */
const MINORS = [3, 5, 7, 9];

export async function startServerWithGpus(server: Installation): Promise<void> {
  const devices = MINORS.map((minor, index) => ({
    name: String(index),
    containerEdits: { deviceNodes: [{ path: `/dev/nvidia${index}`, type: "c", major: 1, minor }] },
  }));
  const spec = { cdiVersion: "0.6.0", kind: "nvidia.com/gpu", devices };
  const directory = join(server.directory, "cdi-specs");
  mkdirSync(directory);
  writeFileSync(join(directory, "nvidia.json"), JSON.stringify(spec));
  await server.startServer("--cdi-spec-dir", directory);
}

/** Allocates three GPUs to `vision` and one to `speech`, and queues more work in both. */
export async function seedSharedHost(server: Installation): Promise<void> {
  const submit = (flags: string) =>
    server.runScript(`submit --cpus 0 --name ${flags}`, "exec sleep 3600");
  const waitForPods = (job: string, count: number) =>
    server.run(`wait job/${job} --for jsonpath={.status.ready}=${count} --timeout 2m`);

  await server.createNamespace("vision", { "piecework.dev/share-weight": "2" });
  await server.createNamespace("speech");
  await submit("transcribe -n speech --gpus 1");
  await waitForPods("transcribe -n speech", 1);
  await submit("segment -n vision --gpus 1 --array 0-99 -j 8");
  await waitForPods("segment -n vision", 3);
  await submit("report -n vision --after segment");
  await submit("finetune -n speech --gpus 2");
}
