import { readFileSync } from "node:fs";

import { expect } from "@playwright/test";

import { test } from "./support/fixtures";
import { button, link } from "./support/locators";

test("follows, searches and downloads a log @smoke", async ({
  page,
  open,
  server,
  namespace,
  gate,
}) => {
  const script = `seq 1000; ${gate.wait}; seq 1001 2000; exec sleep 3600`;
  await server.runScript(`submit -n ${namespace} --name count ${gate.mount}`, script);
  await open(`/jobs/${namespace}/count/logs`);
  const findLine = (text: string) => page.getByRole("log").getByText(text, { exact: true });
  await expect(findLine("1000")).toBeInViewport();
  gate.open();
  await expect(findLine("2000")).toBeInViewport();

  await page.getByRole("searchbox").fill("345");
  await expect(page.getByText("1 of 2")).toBeVisible();
  await expect(findLine("346")).toBeInViewport();
  await expect(page.locator("mark")).toHaveText("345");
  await button(page, "Next match").click();
  await expect(findLine("1346")).toBeInViewport();
  await expect(page).toHaveURL(/search=345/);
  await page.getByRole("checkbox", { name: "Follow" }).check();
  await expect(findLine("2000")).toBeInViewport();

  const download = page.waitForEvent("download");
  await button(page, "Download").click();
  const expected = Array.from({ length: 2000 }, (_, index) => `${index + 1}\n`).join("");
  expect(readFileSync(await (await download).path(), "utf8")).toBe(expected);
});

test("shows terminal colours", async ({ page, open }) => {
  await open("/jobs/default/sweep/logs?index=5");
  const findStrongestChannel = async (text: string) => {
    const span = page.getByRole("log").getByText(text, { exact: true }).first();
    const colour = await span.evaluate((element) => getComputedStyle(element).color);
    const channels = colour.match(/\d+/g)!.map(Number);
    return ["red", "green", "blue"][channels.indexOf(Math.max(...channels))];
  };
  expect(await findStrongestChannel("ERROR")).toBe("red");
  expect(await findStrongestChannel("INFO")).toBe("green");
  await expect(page.getByRole("log")).not.toContainText("[0m");
});

test("shows earlier attempts of a deleted Job", async ({ page, open, server, namespace, gate }) => {
  const script = "if mkdir /gate/tried 2>&-; then echo first; exit 1; fi; echo second";
  await server.runScript(`submit -n ${namespace} --name flaky --retries 1 ${gate.mount}`, script);
  await server.run(`wait -n ${namespace} flaky`);
  await server.run(`delete -n ${namespace} job flaky --cascade=foreground`);
  await open(`/jobs/${namespace}/flaky`);
  await link(page, "Logs").click();
  const attempts = page.getByRole("radio");
  await expect(attempts).toHaveCount(2);
  await attempts.first().check();
  await expect(page.getByRole("log")).toHaveText("second");
  await attempts.last().check();
  await expect(page.getByRole("log")).toHaveText("first");
  await page.reload();
  await expect(page.getByRole("log")).toHaveText("first");
});

test("saves a collected file without opening it", async ({ page, open, server, namespace }) => {
  const script = "mkdir out; echo '<h1>result</h1>' > out/a.html";
  await server.runScript(`submit -n ${namespace} --name report --collect out/*`, script);
  await open(`/jobs/${namespace}/report/logs`);
  const saving = page.waitForEvent("download");
  await button(page, "Save out/a.html").click();
  const download = await saving;
  expect(download.suggestedFilename()).toBe("a.html");
  expect(readFileSync(await download.path(), "utf8")).toBe("<h1>result</h1>\n");
});

test("numbers the end of a long log from its start", async ({ page, open, server, namespace }) => {
  await server.runScript(`submit -n ${namespace} --name long`, "seq 250000");
  await server.run(`wait -n ${namespace} long`);
  await open(`/jobs/${namespace}/long/logs`);
  await expect(page.locator("[data-number='250000']")).toHaveText("250000");
  await expect(page.getByText("250,000 lines")).toBeVisible();
  await expect(page.getByText("Only the last 200,000 lines")).toBeVisible();
});
