import { expect, type Page } from "@playwright/test";

import { test } from "./support/fixtures";
import { button, explanation, heading, link, region, row } from "./support/locators";
import { buildCronJob } from "./support/workload";

const MANIFEST = `apiVersion: batch/v1
kind: Job
metadata:
  name: typed
spec:
  parallelism: -1
  template:
    spec:
      restartPolicy: Never
      containers:
        - { name: main, image: busybox, imagePullPolicy: Never, command: [echo, hello] }
`;

const confirm = (page: Page, label: string) => button(page.getByRole("dialog"), label).click();

test("submits a Job from the form @smoke", async ({ page, open, server, namespace }) => {
  await open("/submit");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption(namespace);
  await page.getByRole("textbox", { name: "Name" }).fill("quick");
  await page.getByRole("textbox", { name: "Count" }).fill("2");
  await button(page, "Submit").click();
  await expect(explanation(page)).toContainText("is complete");
  expect(await server.run(`logs -n ${namespace} job/quick --all`)).toMatch(/item 0.*item 1/s);
});

test("shows the server's errors next to a manifest", async ({ page, open, server, namespace }) => {
  await open("/submit");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption(namespace);
  const editor = page.getByRole("textbox", { name: "Manifest" });
  await editor.fill(MANIFEST);
  await page.reload();
  await expect(editor).toHaveValue(MANIFEST);
  await button(page, "Submit").click();
  await expect(page.getByRole("alert")).toContainText("spec.parallelism");
  await expect(editor).toHaveAttribute("aria-invalid", "true");

  // The button selects the line, so typing replaces it.
  await button(page, "Line 6").click();
  await page.keyboard.insertText("  parallelism: 1");
  await button(page, "Validate").click();
  await expect(page.getByRole("alert")).toBeHidden();
  expect(await server.run(`get jobs -n ${namespace} -o name`)).toBe("");
  await button(page, "Submit").click();
  await expect(heading(page, "typed")).toBeVisible();
});

test("suspends, resumes, scales, cancels and deletes @smoke", async ({
  page,
  open,
  server,
  namespace,
}) => {
  const script = "trap exit TERM; sleep 3600 & wait";
  await server.runScript(`submit -n ${namespace} --name idle --array 0-9 -j 1`, script);
  const read = (field: string) =>
    server.run(`get jobs -n ${namespace} -o jsonpath={.items[*].${field}}`);
  await open(`/jobs/${namespace}/idle`);

  await button(page, "Suspend").click();
  await expect(page.getByRole("dialog")).toContainText("from the beginning");
  expect(await read("spec.suspend")).toBe("false");
  await confirm(page, "Suspend Job");
  await expect(explanation(page)).toContainText("is suspended");
  expect(await read("spec.suspend")).toBe("true");
  await button(page, "Resume").click();
  await expect(explanation(page)).toContainText("is running");

  await button(page, "Parallelism").click();
  await page.getByRole("spinbutton", { name: "Parallelism" }).fill("2");
  await confirm(page, "Apply");
  await expect.poll(() => read("status.active")).toBe("2");

  await button(page, "Delete").click();
  await confirm(page, "Go back");
  await button(page, "Cancel").click();
  await confirm(page, "Cancel Job");
  await expect(explanation(page)).toContainText("was cancelled");
  expect(await read("metadata.name")).toBe("idle");

  await button(page, "Delete").click();
  await confirm(page, "Delete Job");
  await expect(row(page, "idle").filter({ hasText: namespace })).toContainText("archived");
  expect(await read("metadata.name")).toBe("");
});

test("reruns only the failed items @smoke", async ({ page, open, server, namespace, gate }) => {
  const script = "echo item $PIECEWORK_INDEX; [ $PIECEWORK_INDEX != 1 ] || [ -e /gate/open ]";
  await server.runScript(`submit -n ${namespace} --name some --array 0-2 ${gate.mount}`, script);
  await open(`/jobs/${namespace}/some`);
  await button(page, "Rerun failed").click();
  gate.open();
  await confirm(page, "Rerun");
  await expect(explanation(page)).toContainText("is complete");
  await expect(heading(page, "some")).toBeVisible();
  await expect(region(page, "Runs").getByRole("link")).toHaveText(["some-rerun-1", "some"]);
  await link(page, "Logs").click();
  await expect(page.getByRole("log")).toHaveText("item 1");
  // The page lists the whole sweep, not only its rerun.
  await expect(page.getByRole("radio")).toHaveCount(3);
});

test("triggers, resumes and suspends a CronJob", async ({ page, open, server, namespace }) => {
  await server.apply(buildCronJob(namespace, "yearly", { schedule: "@yearly", suspend: true }));
  await open(`/cronjobs?namespace=${namespace}`);
  await button(page, "Trigger").click();
  await expect(link(page, /^yearly.*Complete/)).toBeVisible();
  await button(page, "Resume").click();
  await expect(row(page, "yearly")).toContainText("Next run");
  await button(page, "Suspend").click();
  await expect(row(page, "yearly")).toContainText("Suspended");
});

test("submits inputs with limits, and reruns them as suggested", async ({
  page,
  open,
  server,
  namespace,
}) => {
  const field = (name: string) => page.getByRole("textbox", { name, exact: true });
  await open("/submit");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption(namespace);
  await field("Command").fill("exec sleep $PIECEWORK_INPUT");
  await field("Inputs").fill("0\n3600\n");
  await field("Memory").fill("48Mi");
  await field("Timeout").fill("3s");
  await button(page, "Submit").click();
  await expect(region(page, "Workload")).toContainText("48 MiB");
  await expect(explanation(page)).toContainText("1 (3600)");

  await button(page, "Rerun failed").click();
  await expect(field("Timeout")).toHaveValue("6s");
  await field("CPUs").fill("0.1");
  await confirm(page, "Rerun");
  await expect(region(page, "Workload")).toContainText("0.1 cores · 48 MiB");
  expect(await server.run(`get jobs -n ${namespace} -o yaml`)).toContain(
    "activeDeadlineSeconds: 6",
  );
});

test("acts on the selected Jobs that are shown", async ({ page, open, server, namespace }) => {
  for (const name of ["red-1", "red-2", "red-3", "blue"])
    await server.runScript(`submit -n ${namespace} --name ${name} --cpus 2000`, "true");
  await open(`/?namespace=${namespace}`);
  await page.getByRole("checkbox", { name: "Select all" }).check();
  await page.getByRole("checkbox", { name: "Select red-3" }).uncheck();
  await page.getByRole("searchbox").fill("red-");
  await expect(link(page, "blue")).toBeHidden();
  await button(page, "Suspend").click();
  await confirm(page, "Suspend 2 Jobs");
  await expect(page.getByText("job/red-2 suspended")).toBeVisible();
  const suspended = await server.run(
    `get jobs -n ${namespace} -o jsonpath={.items[*].spec.suspend}`,
  );
  expect(suspended).toBe("false true true false");
});

test("cancels a rerun that began while the dialog was open", async ({
  page,
  open,
  server,
  namespace,
}) => {
  await server.runScript(`submit -n ${namespace} --name late --cpus 2000`, "true");
  await open(`/?namespace=${namespace}`);
  await page.getByRole("checkbox", { name: "Select late" }).check();
  await button(page, "Cancel").click();
  await server.run(`cancel -n ${namespace} late`);
  await server.run(`wait -n ${namespace} job/late --for condition=Failed`);
  await server.run(`rerun -n ${namespace} late --detach`);
  await confirm(page, "Cancel Job");
  await expect(page.getByText("job/late cancelled")).toBeVisible();
  await expect(row(page, "late")).toContainText(/2 runs.*Cancelled/);
});
