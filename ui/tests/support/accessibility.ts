import { AxeBuilder } from "@axe-core/playwright";
import { expect, type Page } from "@playwright/test";

import { button } from "./locators";

export async function expectAccessible(page: Page): Promise<void> {
  // Legacy mode saves opening a second tab, which only pages with frames need.
  const axe = new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"] });
  const { violations } = await axe.analyze();
  const problems = violations.flatMap(({ id, nodes }) =>
    nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`),
  );
  expect.soft(problems).toEqual([]);
}

/** Checks the page as it is, then in the dark theme at the width of a phone. */
export async function expectAccessibleLayouts(page: Page): Promise<void> {
  await expectAccessible(page);

  await page.emulateMedia({ colorScheme: "dark" });
  await expect(button(page, "Switch to light theme")).toBeVisible();
  await page.setViewportSize({ width: 390, height: 800 });
  await expect
    .poll(() => page.evaluate(() => document.documentElement.scrollWidth))
    .toBeLessThanOrEqual(390);
  await expectAccessible(page);
}
