// Shorthands that select elements by role and accessible name.

import type { Locator, Page } from "@playwright/test";

type Role = Parameters<Page["getByRole"]>[0];

const selectRole = (role: Role) => (parent: Page | Locator, name: string | RegExp) =>
  parent.getByRole(role, { name, exact: true });

export const button = selectRole("button");
export const heading = selectRole("heading");
export const link = selectRole("link");
export const region = selectRole("region");

/** The table row that links to the named object. */
export const row = (page: Page, name: string) =>
  page.getByRole("row").filter({ has: link(page, name) });

export const explanation = (page: Page) => region(page, "Explanation");
