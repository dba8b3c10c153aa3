import { expect } from "@playwright/test";

import { test } from "./support/fixtures";
import { NODE_NAME } from "./support/installation";
import { button, explanation, heading, link, region, row } from "./support/locators";
import { FAILING_LINE } from "./support/workload";

test("reaches a failing log line in two clicks @smoke", async ({ page, open }) => {
  await open("/");
  await link(page, "sweep").click();
  await link(page, "Open log").first().click();
  await expect(page.getByRole("log").getByText(FAILING_LINE)).toBeInViewport();
});

test("explains a failed Job and charts its attempts @smoke", async ({ page, open }) => {
  await open("/jobs/default/sweep");
  await expect(page.getByRole("region").first()).toHaveAccessibleName("Explanation");
  await expect(explanation(page).getByRole("heading", { level: 3 })).toHaveText([
    /3 items.*exit code 3/,
    /1 item.*OOMKilled/,
  ]);
  await expect(explanation(page)).toContainText(`ERROR ${FAILING_LINE}`);
  await expect(region(page, "Items").getByRole("img")).toHaveAccessibleName(/4 failed/);
  await expect(page.getByRole("img", { name: "Histogram of durations" })).toBeVisible();
  await expect(region(page, "CPU")).toContainText("% of the request");
  await expect(region(page, "Peak memory")).toContainText(/Request\s*32\sMiB/);
  await expect(explanation(page)).not.toContainText("FailedIndexes");
  await page.getByText("Kubernetes Events").click();
  await expect(region(page, "Events")).toContainText("FailedIndexes");

  await expect(region(page, "Timeline").getByRole("img")).toContainText(NODE_NAME);
  await expect(region(page, "Timeline").getByTitle(/^Item 17:/)).toHaveCount(2);
  await expect(region(page, "Timeline").getByTitle(/back-off/)).not.toHaveCount(0);

  await page.getByText("Manifest", { exact: true }).click();
  await expect(page.getByText("completionMode: Indexed")).toBeVisible();
});

test("pages and searches items, and opens the log of one", async ({ page, open }) => {
  await open("/jobs/default/sweep");
  const results = region(page, "Results");
  await expect(row(page, "Item 8")).toContainText(/batch-8.csv.*Succeeded.*MiB/);
  await button(results, "Next").click();
  await expect(results.getByRole("link").first()).toHaveText("20");
  await results.getByRole("searchbox").fill("exit code 3");
  await expect(results.getByRole("link")).toHaveText(["5", "17", "29"]);
  await results.getByRole("searchbox").fill("failed batch-1");
  await expect(results.getByRole("link")).toHaveText(["11", "17"]);
  await button(results, "Peak memory").click();
  await button(results, "Peak memory").click();
  await expect(results.getByRole("link")).toHaveText(["17", "11"]);
  await link(results, "Item 17").click();
  await expect(page.getByRole("log")).toContainText(FAILING_LINE);
});

test("filters and sorts items by parameter", async ({ page, open, server, namespace }) => {
  await server.runScript(
    `submit -n ${namespace} --name grid --each size=10,9 --each seed=1,11`,
    ":",
  );
  await server.run(`wait -n ${namespace} job/grid`);
  await open(`/jobs/${namespace}/grid`);
  const results = region(page, "Results");
  await results.getByRole("searchbox").fill("seed=1");
  await button(results, "size").click();
  await expect(results.locator("td:nth-child(2)")).toHaveText(["9", "10"]);
});

test("links to the Job that another waits for", async ({ page, open }) => {
  await open("/jobs/default/evaluate");
  await expect(explanation(page)).toContainText(/waiting.*train/);
  await link(region(page, /Dependencies/), "train").click();
  await expect(region(page, "Items").getByRole("img")).toHaveAccessibleName(/2 running/);
});

test("zooms into a grid of 100,000 indexes", async ({ page, open, server, namespace }) => {
  await server.runScript(
    `submit -n ${namespace} --name huge --array 0-99999 --cpus 2000 -j 1`,
    ":",
  );
  await open(`/jobs/${namespace}/huge`);
  const grid = page.getByRole("application", { name: "Item grid" });
  await expect(grid.getByRole("img")).toHaveAccessibleName(/Items 0–99999/);
  await grid.press("Enter");
  await expect(button(page, "Zoom out")).toBeVisible();
  await expect(grid.getByRole("status")).toContainText("Item 0:");
});

test("reports a Job that does not exist", async ({ page, open }) => {
  await open("/jobs/default/missing");
  await expect(heading(page, "Not found")).toBeVisible();
  await expect(page.getByRole("alert")).toContainText("missing");
});

test("shows what a running Job runs and uses", async ({ page, open }) => {
  await open("/jobs/default/train");
  const workload = region(page, "Workload");
  await expect(workload).toContainText(/CPU now[\d.]+ cores of 0.2 cores.*iB of 512 MiB/);
  await expect(workload).toContainText(/0.1 cores · 256 MiB.*busybox/);
  await expect(page.locator(".workload-command")).toContainText("for epoch in $(seq");
});
