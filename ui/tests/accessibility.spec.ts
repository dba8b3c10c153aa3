import { expect } from "@playwright/test";

import { expectAccessible, expectAccessibleLayouts } from "./support/accessibility";
import { test } from "./support/fixtures";
import { button, heading, link } from "./support/locators";
import { FAILING_LINE } from "./support/workload";

/** Each page, with texts that appear once it has loaded. */
const PAGES = {
  "/": ["sweep"],
  "/jobs/default/sweep": ["back-off", "Median", "CPU time"],
  "/jobs/default/sweep/logs?index=5&search=rows": [FAILING_LINE],
  "/cronjobs": ["Asia/Tokyo"],
  "/nodes": ["Allocated"],
  "/usage": ["Share"],
  "/submit": ["Validate"],
};

// Contrast must not be measured in the middle of a transition.
test.use({ contextOptions: { reducedMotion: "reduce" } });

for (const [path, texts] of Object.entries(PAGES)) {
  test(`${path} passes axe in both themes and fits a phone`, async ({ page, open }) => {
    await open(path);
    for (const text of texts) await expect(page.getByText(text).first()).toBeVisible();
    await expectAccessibleLayouts(page);
  });
}

test("remembers the chosen theme", async ({ page, open }) => {
  await open("/");
  const body = page.locator("body");
  const light = await body.evaluate((element) => getComputedStyle(element).color);
  await button(page, "Switch to dark theme").click();
  await page.reload();
  await expect(button(page, "Switch to light theme")).toBeVisible();
  await expect(body).not.toHaveCSS("color", light);
});

test("the keyboard leads from the list to an item's log", async ({ page, open }) => {
  const { keyboard } = page;
  await open("/");
  await keyboard.press("/");
  await keyboard.type("sweep");
  await expect(page.getByRole("table").getByRole("link")).toHaveText(["sweep"]);
  for (const key of ["Tab", "Tab", "j"]) await keyboard.press(key);
  await expect(link(page, "sweep")).toBeFocused();
  await keyboard.press("Enter");
  await expect(heading(page, "sweep")).toBeVisible();

  const grid = page.getByRole("application", { name: "Item grid" });
  await expect(grid.getByRole("img")).toBeVisible();
  while (!(await grid.evaluate((element) => element.matches(":focus"))))
    await keyboard.press("Tab");
  for (let index = 1; index <= 5; index++) {
    await keyboard.press("ArrowRight");
    await expect(grid.getByRole("status")).toContainText(`Item ${index}:`);
  }
  await expect(grid.getByRole("status")).toHaveText("Item 5: failed");
  await keyboard.press("Enter");
  await expect(page.getByRole("log")).toContainText(FAILING_LINE);
});

test("a dialog takes the focus and returns it", async ({ page, open }) => {
  await open("/jobs/default/render");
  await expect(button(page, "Delete")).toBeEnabled();
  await button(page, "Delete").press("Enter");
  await expect(button(page, "Go back")).toBeFocused();
  await expectAccessible(page);
  await page.keyboard.press("Escape");
  await expect(page.getByRole("dialog")).toBeHidden();
  await expect(button(page, "Delete")).toBeFocused();
});
