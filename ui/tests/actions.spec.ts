import { expect, type Page } from "@playwright/test";

import { test } from "./support/fixtures";
import { button, explanation, heading, link, row } from "./support/locators";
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

test("submits a Job from the form", async ({ page, open, server, namespace }) => {
  await open("/submit");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption(namespace);
  await page.getByRole("textbox", { name: "Name" }).fill("quick");
  await page.getByRole("spinbutton", { name: "Count" }).fill("2");
  await button(page, "Submit").click();
  await expect(explanation(page)).toContainText("is complete");
  expect(await server.run(`logs -n ${namespace} job/quick --all`)).toMatch(/item 0.*item 1/s);
});

test("shows the server's errors next to a manifest", async ({ page, open, server, namespace }) => {
  await open("/submit");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption(namespace);
  const editor = page.getByRole("textbox", { name: "Manifest" });
  await editor.fill(MANIFEST);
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

test("suspends, resumes, scales, cancels and deletes", async ({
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

test("reruns only the failed items", async ({ page, open, server, namespace, gate }) => {
  const script = "echo item $PIECEWORK_INDEX; [ $PIECEWORK_INDEX != 1 ] || [ -e /gate/open ]";
  await server.runScript(`submit -n ${namespace} --name some --array 0-2 ${gate.mount}`, script);
  await open(`/jobs/${namespace}/some`);
  await button(page, "Rerun failed").click();
  gate.open();
  await confirm(page, "Rerun");
  await expect(explanation(page)).toContainText("is complete");
  await expect(link(page, "some")).toBeVisible();
  await link(page, "Logs").click();
  await expect(page.getByRole("log")).toHaveText("item 1");
  await expect(page.getByRole("radio")).toHaveCount(1);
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
