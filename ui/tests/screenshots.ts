// Regenerates the images in the documentation (`make screenshots`).

import { join } from "node:path";

import { expect } from "@playwright/test";

import { test } from "./support/fixtures";
import { button, link, region } from "./support/locators";
import { REPOSITORY } from "./support/process";
import { FAILING_LINE } from "./support/workload";

test.use({ sweepItems: 60 });

test("screenshots", async ({ page, open }) => {
  async function save(name: string, height: number) {
    await page.setViewportSize({ width: 1280, height });
    await page.mouse.move(0, 0);
    const path = join(REPOSITORY, `docs/images/${name}.png`);
    await page.screenshot({ path, animations: "disabled" });
  }

  await open("/");
  await expect(link(page, "sweep")).toBeVisible();
  await save("jobs", 660);

  await link(page, "sweep").click();
  await expect(button(page, "Show table")).toBeVisible();
  await expect(button(page, "Delete")).toBeEnabled();
  const items = (await region(page, "Items").boundingBox())!;
  await save("overview", Math.ceil(items.y + items.height) + 12);
  const lastChart = (await region(page, "Peak memory").boundingBox())!;
  await save("job", Math.ceil(lastChart.y + lastChart.height) + 12);

  await page.emulateMedia({ colorScheme: "dark" });
  await link(page, "Open log").first().click();
  await expect(page.getByRole("log")).toContainText(FAILING_LINE);
  await save("logs", 560);
});
