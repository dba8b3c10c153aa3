// Compares how soon the page of a large Job and of a small Job become usable (`make bench-ui`).

import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { expect, request, type Page } from "@playwright/test";

import { signIn, test } from "./support/fixtures";
import { createSyntheticJob } from "./support/synthetic-job";

const SMALL = 100;
const LARGE = Number(process.env.BENCH_INDEXES ?? 100_000);
const ROUNDS = Number(process.env.BENCH_ROUNDS ?? 9);
const MAX_RATIO = 2;

interface Sample {
  /** From the start of the navigation to the `job-usable` mark. */
  usableMs: number;
  /** Until the data of the timeline and the charts has arrived as well. */
  completeMs: number;
  /** The document, its assets and the first response of each view. */
  bytes: number;
}

test("the page of a large Job", async ({ page, installation, startGateway }) => {
  const token = randomUUID();
  const tokenFile = join(installation.directory, "tokens.csv");
  writeFileSync(tokenFile, `${token},benchmark,1,"system:masters"\n`, { mode: 0o600 });
  await installation.startServer("--no-agent", "--no-controllers", "--token-auth-file", tokenFile);
  const api = await request.newContext({
    baseURL: `https://${installation.address}`,
    ignoreHTTPSErrors: true,
    extraHTTPHeaders: { Authorization: `Bearer ${token}` },
  });
  await installation.apply({
    apiVersion: "v1",
    kind: "ServiceAccount",
    metadata: { name: "default" },
  });
  await createSyntheticJob(api, "small", SMALL);
  await createSyntheticJob(api, "large", LARGE);
  await api.dispose();

  const samples = { small: [] as Sample[], large: [] as Sample[] };
  // Round 0 warms up the browser. Each sample has a new gateway, so its caches are empty.
  for (let round = 0; round <= ROUNDS; round++) {
    for (const name of round % 2 ? (["small", "large"] as const) : (["large", "small"] as const)) {
      const gateway = startGateway("--data-dir", installation.directory);
      const tab = await page.context().newPage();
      await signIn(tab, gateway, "/submit");
      const sample = await measure(tab, name);
      if (round > 0) samples[name].push(sample);
      await tab.close();
      await gateway.stop();
    }
  }

  const { small, large } = samples;
  const ratios = large.map((sample, round) => sample.usableMs / small[round]!.usableMs);
  const ratio = computeMedian(ratios);
  const range = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  console.table({ [`${SMALL} indexes`]: summarize(small), [`${LARGE} indexes`]: summarize(large) });
  console.log(`median ratio of time until usable: ${ratio.toFixed(2)} (${range})`);
  expect(ratio).toBeLessThanOrEqual(MAX_RATIO);
});

async function measure(page: Page, job: string): Promise<Sample> {
  const views = ["/attempts", "/statistics"].map(async (view) => {
    const response = await page.waitForResponse((response) => response.url().includes(view));
    expect(response.status()).toBe(200);
    await response.finished();
  });
  await page.goto(new URL(`/jobs/default/${job}`, page.url()).href);
  await Promise.all(views);
  await page.waitForFunction(() => performance.getEntriesByName("job-usable").length > 0);
  return page.evaluate(() => {
    const downloads = performance
      .getEntries()
      .filter((entry): entry is PerformanceResourceTiming => "transferSize" in entry)
      .filter((entry, at, all) => all.findIndex(({ name }) => name === entry.name) === at);
    const usableMs = performance.getEntriesByName("job-usable")[0]!.startTime;
    return {
      usableMs,
      completeMs: Math.max(usableMs, ...downloads.map((entry) => entry.responseEnd)),
      bytes: downloads.reduce((sum, entry) => sum + entry.encodedBodySize, 0),
    };
  });
}

function summarize(samples: Sample[]): Sample {
  const pick = (key: keyof Sample) => Math.round(computeMedian(samples.map((each) => each[key])));
  return { usableMs: pick("usableMs"), completeMs: pick("completeMs"), bytes: pick("bytes") };
}

function computeMedian(values: number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1]! + sorted[sorted.length >> 1]!) / 2;
}
