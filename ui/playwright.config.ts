import { execFileSync } from "node:child_process";
import { join } from "node:path";

import { defineConfig } from "@playwright/test";

const chromium =
  process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
const fonts = join(import.meta.dirname, "tests/support/fonts.conf");

export default defineConfig({
  testDir: "tests",
  workers: 1,
  retries: 0,
  forbidOnly: !!process.env.CI,
  // The timeouts only end tests that hang. No test depends on speed.
  timeout: 240_000,
  expect: { timeout: 60_000 },
  maxFailures: 5,
  reporter: "list",
  use: {
    actionTimeout: 60_000,
    viewport: { width: 1280, height: 800 },
    locale: "en-GB",
    timezoneId: "UTC",
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: chromium,
      args: ["--disable-gpu", "--disable-lcd-text", "--font-render-hinting=none"],
      env: { ...process.env, FONTCONFIG_FILE: fonts },
    },
  },
  projects: [
    { name: "test", testMatch: "*.spec.ts" },
    { name: "screenshots", testMatch: "screenshots.ts" },
    { name: "benchmark", testMatch: "benchmark.ts", timeout: 0 },
  ],
});
