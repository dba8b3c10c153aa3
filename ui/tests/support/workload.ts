// The Jobs and CronJobs that the tests and screenshots show. Tests must not change them.

import { writeFileSync } from "node:fs";
import { join } from "node:path";

import type { Installation } from "./installation";

export const FAILING_LINE = "checksum mismatch in block 12";

// Items 5, 17 and 29 exit with 3. Item 11 always runs out of memory, and item 8 only at first.
const SWEEP = String.raw`
i=$PIECEWORK_INDEX
info() { printf '\033[32mINFO\033[0m  %s\n' "$*"; }
info "reading $1"
case $i in 8) size=40 ;; 11) size=200 ;; *) size=$((4 + i * 7 % 9 + i % 5)) ;; esac
for block in $(seq 11); do info "block $block: $((9000 + (i + 3) * block * 37 % 900)) rows"; done
sleep 0.$((2 + i * 7 % 5 + i % 3))$((i * 3 % 10))
case $i in 5|17|29)
  printf '\033[33mWARN\033[0m  block 12 is shorter than its header says\n'
  printf '\033[1;31mERROR\033[0m ${FAILING_LINE}\n'
  exit 3
esac
info "sorting $size MiB"
exec dd if=/dev/zero of=/dev/null bs=$((size * 1024))k count=1 status=none
`.trim();

// The first five items finish at once, and the others never do.
const TRAIN = String.raw`
for epoch in $(seq 100000); do
  printf '\033[36mepoch %d\033[0m loss=0.%04d\n' $epoch $((9000 / epoch))
  [ $PIECEWORK_INDEX -ge 5 ] || exit 0
  sleep 5
done
`.trim();

export function buildJobSpec(script: string) {
  const command = ["sh", "-c", script];
  const containers = [{ name: "main", image: "busybox", imagePullPolicy: "Never", command }];
  return { backoffLimit: 0, template: { spec: { restartPolicy: "Never", containers } } };
}

export function buildCronJob(namespace: string, name: string, spec: object, script = "echo done") {
  return {
    apiVersion: "batch/v1",
    kind: "CronJob",
    metadata: { namespace, name },
    spec: { ...spec, jobTemplate: { spec: buildJobSpec(script) } },
  };
}

/** Creates the workload, and waits until the state of each Job is stable. */
export async function seedWorkload(server: Installation, sweepItems = 32): Promise<void> {
  const submit = (flags: string, script: string) =>
    server.runScript(`submit --name ${flags}`, script);
  const wait = (condition: string) => server.run(`wait ${condition} --timeout 5m`);

  await seedCronJobs(server);
  await submit("migrate", "echo applied 14 migrations");
  await submit("prepare --array 0-3", "echo downloaded shard $PIECEWORK_INDEX");
  await submit("render --cpus 2000", "echo rendered");
  await submit("train --array 0-11 -j 2 --cpus 0.1 --memory 256Mi", TRAIN);
  await submit("evaluate --after train", "echo evaluated");
  writeFileSync(join(server.project, "sort-rows.sh"), SWEEP);
  await server.run(
    "submit --name sweep --after prepare --each-line - -j 6 --retries 1 --cpus 0.2 --memory 32Mi " +
      "--max-memory 64Mi --upload . -- sh sort-rows.sh {}",
    Array.from({ length: sweepItems }, (_, index) => `samples/batch-${index}.csv\n`).join(""),
  );

  await wait("job/migrate");
  await server.run("delete job migrate");
  await wait("job/train --for jsonpath={.status.succeeded}=5");
  await wait("job/train --for jsonpath={.status.ready}=2");
  await wait("job/sweep --for condition=Failed");
}

async function seedCronJobs(server: Installation): Promise<void> {
  await server.createNamespace("reports");
  const create = (name: string, spec: object, script?: string) =>
    server.apply(buildCronJob("reports", name, spec, script));
  await create("backup", { schedule: "30 4 * * *", timeZone: "Europe/Berlin" });
  await create("invoices", { schedule: "15 9 * * 1-5", timeZone: "Asia/Tokyo" }, "exit 1");
  await create("digest", { schedule: "0 8 * * 1", timeZone: "America/New_York", suspend: true });
  await server.run("trigger -n reports backup");
  await server.run("trigger -n reports invoices");
}
