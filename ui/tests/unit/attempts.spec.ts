import { expect, test } from "@playwright/test";
import type { Attempt } from "../../src/api/types";
import { chooseTicks, layOutTimeline } from "../../src/pages/job/timeline-model";
import { chooseAttempt, formatCause, nameLogFile } from "../../src/pages/logs/attempts";

const BASE: Attempt = {
  id: "",
  runUid: "",
  pod: "p",
  container: "c",
  restart: 0,
  state: "Running",
  phases: [],
};

function run(id: string, node: string, start: number, end?: number): Attempt {
  const format = (time: number) => new Date(time).toISOString();
  return {
    ...BASE,
    id,
    node,
    phases: [{ phase: "running", start: format(start), ...(end && { end: format(end) }) }],
  };
}

test("attempts share a lane only if they do not overlap", () => {
  const attempts = [
    run("d", "n10", 1, 2),
    run("c", "n2", 5, 9),
    run("b", "n2", 2),
    run("a", "n2", 0, 5),
    BASE,
  ];
  const { nodes, start, end } = layOutTimeline(attempts, 20);
  const ids = nodes.map((node) =>
    node.lanes.map((lane) => lane.map((bar) => bar.attempt.id).join()),
  );
  expect(ids).toEqual([["a,c", "b"], ["d"]]);
  expect([start, end]).toEqual([0, 20]);
});

test("a rounded creation time does not add a lane", () => {
  const second = run("b", "n", 600, 900);
  second.phases.unshift({ ...run("b", "n", 0, 600).phases[0]!, phase: "queued" });
  const { nodes } = layOutTimeline([second, run("a", "n", 100, 500)], 1000);
  expect(nodes[0]?.lanes).toMatchObject([[{ start: 100 }, { start: 500 }]]);
});

test("ticks are round and limited", () => {
  expect(chooseTicks(100_000, 5)).toEqual([0, 30_000, 60_000, 90_000]);
  expect(chooseTicks(1e10, 5)).toHaveLength(5);
});

test("a failure is shown first until its retry starts", () => {
  const failed: Attempt = { ...BASE, index: 1, state: "Failed" };
  expect(chooseAttempt([{ ...BASE, index: 2 }, failed])).toBe(failed);
  expect(chooseAttempt([{ ...failed, state: "Waiting" }, failed])).toBe(failed);
  expect(chooseAttempt([{ ...failed, state: "Running" }, failed])?.state).toBe("Running");
});

test("the link of a cause opens the container that failed with it", () => {
  const main: Attempt = { ...BASE, state: "Failed", reason: "Error", exitCode: 1 };
  const init: Attempt = { ...main, container: "init", exitCode: 3 };
  expect(chooseAttempt([main, init])).toBe(main);
  expect(chooseAttempt([main, init], formatCause({ reason: "Error", exitCode: 3 }))).toBe(init);
});

test("each log of a Pod is saved under its own name", () => {
  const attempts = [
    BASE,
    { ...BASE, container: "init" },
    { ...BASE, restart: 1 },
    { ...BASE, index: 0 },
  ];
  expect(attempts.map(nameLogFile)).toEqual([
    "p-c.log",
    "p-init.log",
    "p-c-1.log",
    "p-item-0-c.log",
  ]);
});
