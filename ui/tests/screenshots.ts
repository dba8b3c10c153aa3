// Regenerates the images in the documentation (`make screenshots`).

import { join } from "node:path";

import { expect, type Page } from "@playwright/test";

import { signIn, test } from "./support/fixtures";
import { button, link, region, row } from "./support/locators";
import { REPOSITORY } from "./support/process";
import { seedSharedHost, startServerWithGpus } from "./support/shared-host";
import { FAILING_LINE } from "./support/workload";

test.use({ sweepItems: 60 });

async function save(page: Page, name: string, height: number) {
  await page.setViewportSize({ width: 1280, height });
  await page.mouse.move(0, 0);
  const path = join(REPOSITORY, `docs/images/${name}.png`);
  await page.screenshot({ path, animations: "disabled" });
}

test("jobs and logs", async ({ page, open }) => {
  await open("/");
  await expect(link(page, "sweep")).toBeVisible();
  await save(page, "jobs", 770);

  await link(page, "sweep").click();
  await expect(page.getByText("back-off")).toBeVisible();
  await expect(button(page, "Delete")).toBeEnabled();
  const items = (await region(page, "Items").boundingBox())!;
  await save(page, "overview", Math.ceil(items.y + items.height) + 12);

  await page.emulateMedia({ colorScheme: "dark" });
  await link(page, "Open log").first().click();
  await expect(page.getByRole("log")).toContainText(FAILING_LINE);
  await save(page, "logs", 560);
});

test("queue", async ({ page, installation, startGateway }) => {
  await startServerWithGpus(installation);
  await seedSharedHost(installation);
  await signIn(page, startGateway("--data-dir", installation.directory), "/queue");
  await expect(row(page, "finetune")).toContainText("nvidia.com/gpu");
  const last = (await region(page, "Devices").boundingBox())!;
  await save(page, "queue", Math.ceil(last.y + last.height) + 20);
});
