import { expect, test } from "@playwright/test";
import type { IndexSets } from "../../src/api/types";
import { layOutGrid, moveCursor, parseSets } from "../../src/pages/job/grid-model";
import { IndexSet } from "../../src/pages/job/index-set";

function layOut(indexes: Partial<IndexSets>, width = 1100) {
  const sets = parseSets({ all: "", states: {}, others: "Pending", retrying: "", ...indexes });
  return layOutGrid(sets, { start: 0, length: sets.all.size }, width);
}

test("an index set agrees with the list of its members", () => {
  const members = [1, 2, 3, 7, 9, 10];
  const set = new IndexSet("1-3,7,9-10");
  for (let value = -1; value < 13; value++) {
    expect(set.has(value)).toBe(members.includes(value));
    expect(set.rank(value)).toBe(members.filter((member) => member < value).length);
    expect(set.at(value)).toBe(members[value]);
  }
});

test("a bounded number of cells covers a million items and shows a single failure", () => {
  for (const width of [0, 300, 1100]) {
    const { cells } = layOut(
      { all: "0-1000000", states: { Succeeded: "0-776,778-1000000", Failed: "777" } },
      width,
    );
    expect(cells.length).toBeLessThan(1500);
    expect(cells.reduce((sum, cell) => sum + cell.counts.Succeeded!, 0)).toBe(1_000_000);
    expect(cells.filter((cell) => cell.state === "Failed")).toHaveLength(1);
  }
});

test("an array has cells only for its own indexes", () => {
  expect(layOut({ all: "17,42", states: { Running: "42" } }).cells).toMatchObject([
    { firstIndex: 17, state: "Pending" },
    { firstIndex: 42, state: "Running" },
  ]);
  expect(layOut({}).cells).toEqual([]);
});

test("an ended Job tells cancelled and stopped items from those that never started", () => {
  const { cells } = layOut({
    all: "0-2",
    states: { Cancelled: "0", Stopped: "1" },
    others: "NotStarted",
  });
  expect(cells.map((cell) => cell.state)).toEqual(["Cancelled", "Stopped", "NotStarted"]);
});

test("the cursor stays inside the grid", () => {
  const grid = layOut({ all: "0-99" });
  expect(moveCursor(grid, 3, "ArrowUp")).toBe(3);
  expect(moveCursor(grid, 3, "ArrowDown")).toBe(3 + grid.columns);
  expect(moveCursor(grid, 99, "ArrowRight")).toBe(99);
  expect(moveCursor(grid, 3, "Tab")).toBeUndefined();
});
