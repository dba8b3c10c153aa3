import { expect } from "@playwright/test";

import { signIn, test } from "./support/fixtures";
import { button, explanation, heading, link } from "./support/locators";

test("a link signs in one browser @smoke", async ({ page, browser, gateway }) => {
  const url = await gateway.createLink();
  await page.goto(url);
  await expect(link(page, "sweep")).toBeVisible();
  await expect(page).not.toHaveURL(/code=/);
  expect(await page.context().cookies()).toEqual([]);

  const stranger = await browser.newPage();
  await stranger.goto(url);
  await expect(heading(stranger, "You are not signed in")).toBeVisible();
  await expect(stranger.getByText("press Enter in the terminal")).toBeVisible();
  await stranger.close();

  await page.reload();
  await expect(link(page, "sweep")).toBeVisible();
});

test("a read-only user sees one namespace and cannot act", async ({
  page,
  server,
  startGateway,
}) => {
  const gateway = startGateway("--kubeconfig", await server.createUser("ann", "view", "default"));
  const sessionRequest = page.waitForRequest("**/ui/api/session");
  await signIn(page, gateway);
  await expect(link(page, "train")).toBeVisible();
  await expect(link(page, /^backup/)).toHaveCount(0);
  await expect(page.getByRole("combobox", { name: "Namespace" })).toHaveValue("default");
  await expect(link(page, "migrate")).toBeVisible();
  await expect(page.getByRole("main").getByRole("status")).toHaveCount(0);

  await link(page, "train").click();
  for (const action of ["Suspend", "Parallelism", "Cancel", "Delete"]) {
    await expect(button(page, action)).toHaveAccessibleDescription(/ann does not have permission/);
    await expect(button(page, action)).toBeDisabled();
  }
  const { authorization = "" } = await (await sessionRequest).allHeaders();
  const status = await page.evaluate(async (authorization) => {
    const headers = { authorization, "content-type": "application/json" };
    const path = `/ui/api/namespaces/default/jobs/${location.pathname.split("/").at(-1)}/delete`;
    return (await fetch(path, { method: "POST", headers, body: "{}" })).status;
  }, authorization);
  expect(status).toBe(403);

  await link(page, "Logs").click();
  await expect(page.getByRole("log")).toContainText("epoch");
  await link(page, "Submit").click();
  await expect(button(page, "Submit")).toHaveAccessibleDescription(/does not have permission/);
  await link(page, "Nodes").click();
  await expect(page.getByText("You do not have permission to read nodes")).toBeVisible();
  await expect(page.getByText("until a node joins")).toBeHidden();
});

test("says how to choose a permitted namespace", async ({
  page,
  server,
  namespace,
  startGateway,
}) => {
  const kubeconfig = await server.createUser("bob", "view", namespace);
  await signIn(page, startGateway("--kubeconfig", kubeconfig));
  await expect(page.getByText("piecework ui -n NAMESPACE")).toBeVisible();
});

test("markup in inputs and logs stays text", async ({ page, open, server, namespace }) => {
  const markup = '<b id="markup">bold</b> &amp; <a href="/nodes">link</a>';
  const script = String.raw`printf '\033[31m%s\n' "$PIECEWORK_INPUT"; exit 1`;
  await server.runScript(`submit -n ${namespace} --name markup --each-line -`, script, markup);
  await open(`/jobs/${namespace}/markup`);
  await expect(explanation(page)).toContainText(markup);
  await expect(page.locator("#markup")).toHaveCount(0);
  await link(page, "Open log").click();
  await expect(page.getByRole("log")).toHaveText(markup);
  await page.getByRole("searchbox").fill('<b id="markup">');
  await expect(page.locator("mark")).toHaveText('<b id="markup">');
  await expect(page.locator("#markup")).toHaveCount(0);
});
