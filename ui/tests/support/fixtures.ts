// The Playwright fixtures. All tests share one seeded server and one gateway.

import { randomUUID } from "node:crypto";

import { test as base, expect, type Page } from "@playwright/test";

import { Gate } from "./gate";
import { Gateway } from "./gateway";
import { Installation } from "./installation";
import { seedWorkload } from "./workload";

const SETUP_TIMEOUT_MS = 600_000;

interface WorkerFixtures {
  sweepItems: number;
  server: Installation;
  gateway: Gateway;
}

interface TestFixtures {
  /** Signs in as the administrator of the shared server and opens a page. */
  open: (path: string) => Promise<void>;
  /** An empty namespace on the shared server, for tests that change something. */
  namespace: string;
  /** A separate data directory, with the busybox image and no running server. */
  installation: Installation;
  startGateway: (...flags: string[]) => Gateway;
  gate: Gate;
}

export const test = base.extend<TestFixtures, WorkerFixtures>({
  sweepItems: [32, { scope: "worker", option: true }],

  server: [
    async ({ sweepItems }, use) => {
      const server = new Installation();
      try {
        await server.importBusybox();
        await server.startServer();
        await seedWorkload(server, sweepItems);
        await use(server);
      } finally {
        await server.remove();
      }
    },
    { scope: "worker", timeout: SETUP_TIMEOUT_MS },
  ],

  gateway: [
    async ({ server }, use) => {
      // A flag would be repeated in the suggested commands, and so in the screenshots.
      const gateway = new Gateway([], { KUBECONFIG: `${server.directory}/kubeconfig` });
      await use(gateway);
      await gateway.stop();
    },
    { scope: "worker" },
  ],

  page: async ({ page }, use) => {
    const violations = await collectViolations(page);
    await use(page);
    expect(violations).toEqual([]);
  },

  open: async ({ page, gateway }, use) => {
    await use((path) => signIn(page, gateway, path));
  },

  namespace: async ({ server }, use) => {
    const name = `test-${randomUUID().slice(0, 8)}`;
    await server.createNamespace(name);
    await use(name);
    await server.run(`delete namespace ${name} --wait=false`);
  },

  installation: async ({}, use) => {
    const installation = new Installation();
    await installation.importBusybox();
    await use(installation);
    await installation.remove();
  },

  gate: async ({}, use) => {
    const gate = new Gate();
    await use(gate);
    gate.remove();
  },

  startGateway: async ({}, use) => {
    const gateways: Gateway[] = [];
    await use((...flags) => {
      const gateway = new Gateway(flags);
      gateways.push(gateway);
      return gateway;
    });
    await Promise.all(gateways.map((gateway) => gateway.stop()));
  },
});

export async function signIn(page: Page, gateway: Gateway, path = "/"): Promise<void> {
  await page.goto(await gateway.createLink(path));
  await expect(page.getByRole("navigation", { name: "Main" })).toBeVisible();
}

/** Records uncaught exceptions, CSP violations and requests to other origins. */
async function collectViolations(page: Page): Promise<string[]> {
  const violations: string[] = [];
  let origin: string | undefined;
  page.on("pageerror", (error) => violations.push(error.stack ?? error.message));
  page.on("request", (request) => {
    const url = new URL(request.url());
    origin ??= url.origin;
    if (url.origin !== origin) violations.push(`request to ${url}`);
  });
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) => {
      throw new Error(`${event.blockedURI} violates ${event.effectiveDirective}`);
    });
  });
  return violations;
}
