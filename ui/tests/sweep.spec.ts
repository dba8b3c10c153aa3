import { expect } from "@playwright/test";

import { expectAccessibleLayouts } from "./support/accessibility";
import { signIn, test } from "./support/fixtures";
import { button, heading, link, region, row } from "./support/locators";
import { runPiecework } from "./support/process";

const FIT = `echo fitting $0 $1; v=$0; [ $0$1 != 1rbf ] || v=NaN; printf '\\173"loss": %s\\175\\n' $v`;

test("shows an extended sweep as one Job with all its results", async ({
  page,
  open,
  server,
  namespace,
}) => {
  // The new value comes first, so the finished items get new indexes.
  for (const rates of ["0.01,1", "100,0.01,1"]) {
    const submit = `submit -n ${namespace} --name fit --resume --each rate=${rates} --each kernel=linear,rbf`;
    await runPiecework([...server.buildArguments(submit, FIT), "{rate}", "{kernel}"]);
    await server.run(`wait -n ${namespace} job/fit`);
  }
  await open(`/?namespace=${namespace}&search=fitting`);
  await expect(page.getByRole("table").getByRole("link")).toHaveText(["fit"]);
  await expect(row(page, "fit")).toContainText(/\{rate\}.*2 runs.*Complete.*6 \/ 6/);
  await link(page, "fit").click();
  await expect(region(page, "Items").getByRole("img")).toHaveAccessibleName(/6 succeeded/);
  await expect(region(page, "Runs").getByRole("link")).toHaveText(["fit-rerun-1", "fit"]);

  const [plot, results] = [region(page, "Plot"), region(page, "Results")];
  await expect(plot.getByRole("img")).toHaveAccessibleName(/loss.*against rate \(log scale\)/);
  await expect(plot).toContainText("Showing 5 of 6 items. Highest of these: 100 (rate=100");
  await plot.getByRole("combobox", { name: "Against" }).selectOption({ label: "kernel" });
  await expect(plot.getByRole("img")).toHaveAccessibleName(/against kernel$/);
  await button(results, "loss").click();
  await expect(results.locator("td:nth-child(4)")).toHaveText("100 100 1 0.01 0.01 NaN".split(" "));
  await expectAccessibleLayouts(page);

  await link(results, "Item 5").click();
  await expect(page.getByRole("log")).toContainText("fitting 1 rbf");
  await page.goBack();
  await button(page, "Delete").click();
  await button(page.getByRole("dialog"), "Delete Job").click();
  await expect(heading(page, "Jobs")).toBeVisible();
  expect(await server.run(`get jobs -n ${namespace} -o name`)).toBe("");
});

test("offers a command if the variables of a host Job are gone", async ({
  page,
  installation,
  startGateway,
}) => {
  await installation.startServer("--allow-host-processes");
  await runPiecework([...installation.buildArguments("submit --name local --host"), "--", "false"]);
  await signIn(page, startGateway("--data-dir", installation.directory), "/jobs/default/local");
  await expect(button(page, "Rerun failed")).toBeVisible();
  await installation.run("delete job/local");
  await expect(page.getByRole("group", { name: "Rerun" })).toContainText(
    "piecework rerun local --failed",
  );
  await expect(button(page, "Rerun failed")).toBeHidden();
});
