import { expect } from "@playwright/test";

import { signIn, test } from "./support/fixtures";
import { LINK } from "./support/gateway";
import { explanation, heading, link, row } from "./support/locators";
import { BackgroundProcess } from "./support/process";

test("reconnects after a server restart", async ({ page, installation, startGateway, gate }) => {
  await installation.startServer();
  await signIn(page, startGateway("--data-dir", installation.directory));
  await expect(heading(page, "No Jobs yet")).toBeVisible();
  const script = `echo before; ${gate.wait}; echo after`;
  await installation.runScript(`submit --name steady ${gate.mount}`, script);
  await link(page, "steady").click();
  await link(page, "Logs").click();
  await expect(page.getByRole("log")).toHaveText("before");

  const notices = page.getByRole("status").filter({ hasText: "Reconnecting" });
  await installation.stopServer();
  try {
    await expect(notices).not.toHaveCount(0);
    await expect(page.getByRole("log")).toHaveText("before");
  } finally {
    // Only a running server can remove the container.
    await installation.startServer();
  }
  gate.open();
  await expect(page.getByRole("log")).toHaveText(/^before\s*after$/);
  await expect(notices).toHaveCount(0);
});

test("shows earlier runs until a server starts", async ({ page, installation, startGateway }) => {
  const run = installation.runScript("run --name earlier", "echo disk is full; exit 7");
  await expect(run).rejects.toMatchObject({ code: 1 });
  await signIn(page, startGateway("--data-dir", installation.directory));
  await expect(page.getByText("No server is running")).toBeVisible();
  await expect(link(page, "Submit")).toBeHidden();
  await expect(row(page, "earlier")).toContainText("Failed");

  // An open dashboard does not lock the data directory.
  await installation.runScript("run --name later", "true");
  await expect(row(page, "later")).toContainText("Complete");

  await link(page, "earlier").click();
  await expect(explanation(page)).toContainText("exit code 7");
  await expect(explanation(page)).toContainText(`--data-dir ${installation.directory}`);
  await link(page, "Open log").click();
  await expect(page.getByRole("log")).toHaveText("disk is full");

  await installation.startServer();
  await expect(link(page, "Submit")).toBeVisible();
  await expect(page.getByRole("log")).toHaveText("disk is full");
});

test("says how to come back after its command has ended", async ({
  page,
  server,
  startGateway,
}) => {
  const gateway = startGateway("--data-dir", server.directory);
  await signIn(page, gateway);
  await expect(link(page, "sweep")).toBeVisible();
  await gateway.stop();
  await expect(page.getByText("run `piecework ui` and open its link")).toBeVisible();
});

test("run --ui shows a run until it ends", async ({ page, installation, gate }) => {
  const command = `run --ui --print-url --name live ${gate.mount}`;
  const args = installation.buildArguments(command, `echo started; ${gate.wait}`);
  const run = new BackgroundProcess(args, "stderr");
  try {
    await page.goto(await run.waitForLine(LINK));
    await expect(explanation(page)).toContainText("is running");
    await link(page, "Logs").click();
    await expect(page.getByRole("log")).toHaveText("started");
    gate.open();
    expect(await run.exited).toBe(0);
    await expect(page.getByText("The run has ended")).toBeVisible();
  } finally {
    await run.stop();
  }
});
