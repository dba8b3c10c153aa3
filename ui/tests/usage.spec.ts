import { readFileSync } from "node:fs";

import { expect } from "@playwright/test";

import { test } from "./support/fixtures";
import { button } from "./support/locators";

test("charts a chosen period and saves it as CSV @smoke", async ({ page, open }) => {
  await open("/usage");
  await page.getByRole("combobox", { name: "Period" }).selectOption("7");
  await page.getByRole("combobox", { name: "Group by" }).selectOption("namespace");
  await expect(page.locator(".usage-bars > div")).toHaveCount(7);
  await expect(page.getByTitle(/, default: \d/).first()).toBeVisible();
  await expect(page.getByRole("row", { name: /^default/ })).toContainText(/[1-9]\d*%/);

  const download = page.waitForEvent("download");
  await button(page, "Download CSV").click();
  const text = readFileSync(await (await download).path(), "utf8");
  expect(text).toMatch(/^day,namespace,user,.*\n[\d-]+,default,".*admin",0\.0*[1-9]/);
});
