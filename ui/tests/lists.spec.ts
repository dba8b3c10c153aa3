import { expect } from "@playwright/test";

import { test } from "./support/fixtures";
import { NODE_NAME } from "./support/installation";
import { button, explanation, heading, link, region, row } from "./support/locators";

test("lists Jobs with their state and progress @smoke", async ({ page, open }) => {
  await open("/");
  await expect(row(page, "sweep")).toContainText(/Failed.*4 failed/);
  await expect(row(page, "train")).toContainText(/Running.*5 \/ 12 · 2 active/);
  await expect(row(page, "render")).toContainText(/Waiting.*Waits for 2000 cpu/);
  await expect(page.getByRole("columnheader", { name: "Owner" })).toHaveCount(0);
  await expect(row(page, "evaluate")).toContainText("Waits for dependency: train");
  await expect(row(page, "prepare")).toContainText(/Complete.*4 \/ 4/);
  await expect(row(page, "migrate")).toContainText(/archived.*Complete/);
});

test("sorts by a column in both directions", async ({ page, open }) => {
  const first = page.getByRole("table").getByRole("link").first();
  await open("/?namespace=default");
  await button(page, "Name").click();
  await expect(first).toHaveText("evaluate");
  await button(page, "Name").click();
  await page.reload();
  await expect(first).toHaveText("train");
});

test("keeps the filters in the URL", async ({ page, open }) => {
  const names = page.getByRole("table").getByRole("link");
  await open("/");
  await page.getByRole("combobox", { name: "Namespace" }).selectOption("default");
  await button(page, /^Complete/).click();
  await expect(names).toHaveCount(2);
  await page.getByRole("checkbox", { name: "Include archived" }).uncheck();
  await expect(names).toHaveText(["prepare"]);
  await page.getByRole("searchbox").fill("migr");
  await expect(page).toHaveURL(/\?namespace=default&state=Complete&archived=false&search=migr$/);

  await page.reload();
  await expect(heading(page, "No Jobs match these filters")).toBeVisible();
  await page.getByRole("checkbox", { name: "Include archived" }).check();
  await expect(names).toHaveText(["migrate"]);
  await names.click();
  await page.goBack();
  await expect(page.getByRole("searchbox")).toHaveValue("migr");
});

test("shows the outcomes of CronJobs and their next runs in local time @smoke", async ({
  page,
  open,
}) => {
  await open("/cronjobs");
  await expect(row(page, "backup")).toContainText(/Europe\/Berlin.*Complete.*04:30/);
  await expect(row(page, "invoices")).toContainText(/Asia\/Tokyo.*Failed.*09:15/);
  await expect(row(page, "digest")).toContainText(/No runs yet.*Suspended/);
  await link(row(page, "invoices"), /Failed/)
    .first()
    .click();
  await expect(explanation(page)).toContainText("exit code 1");
});

test("shows allocated, used and waiting resources @smoke", async ({ page, open }) => {
  await open("/nodes");
  await expect(heading(page, NODE_NAME)).toBeVisible();
  await expect(page.getByRole("main")).toContainText(/Memory.*Allocated\s*512\sMiB.*Used\s*\d/);
  await link(region(page, "Waiting for a node"), "render").click();
  await expect(explanation(page)).toContainText(/cpu/i);
});
