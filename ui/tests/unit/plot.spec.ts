import { expect, test } from "@playwright/test";

import { buildAxis, buildNumericAxis, buildResultAxis } from "../../src/pages/job/plot-model";

test("an axis is logarithmic only for positive values that are spread over decades", () => {
  const axis = buildAxis(["1e-3", "0.1", "10"], 8);
  expect(axis.ticks).toEqual([0.001, 0.01, 0.1, 1, 10]);
  expect(axis.locate("0.1")).toBeCloseTo(0.5);
  expect(buildAxis(["0", "1", "1000"], 8).logarithmic).toBe(false);
  expect(buildAxis(["1", "500", "1000"], 8).logarithmic).toBe(false);
});

test("one word makes an axis categorical", () => {
  expect(buildAxis(["scale", "10", "9", "10"], 8).ticks).toEqual(["9", "10", "scale"]);
});

test("a numeric axis has round ticks, and accepts equal values or none", () => {
  expect(buildNumericAxis([0.11, 0.38], 3).ticks).toEqual([0.1, 0.2, 0.3, 0.4]);
  expect(buildNumericAxis([7, 7], 5).locate(7)).toBe(0.5);
  expect(buildNumericAxis([], 5).ticks).toEqual([]);
});

test("a diverged result is drawn beyond the axis of the others", () => {
  for (const lowest of [-0.2, 0.1]) {
    const axis = buildResultAxis([lowest, 0.3, 0.5, 0.9, 1e30], 6);
    expect(axis.outliers).toEqual([1e30]);
    expect(axis.locate(0.9) - axis.locate(lowest)).toBeGreaterThan(0.7);
    expect(axis.locate(1e30)).toBeGreaterThan(1);
  }
  expect(buildResultAxis([1e-6, 1e-4, 0.01, 1, 100], 6).outliers).toEqual([]);
  expect(buildResultAxis([0.5, 0.5001, 0.9], 6).outliers).toEqual([]);
});

test("the largest and smallest numbers have finite ticks and positions", () => {
  for (const values of [
    [-1.7e308, 1.7e308],
    [-1.7e308, 0, 1.7e308],
    [0, 5e-324],
    [5e-324, 1.7e308],
  ]) {
    const { ticks, locate } = buildResultAxis(values, 6);
    expect(ticks.length).toBeGreaterThan(0);
    expect([...ticks, ...ticks.map(locate), ...values.map(locate)].every(Number.isFinite)).toBe(
      true,
    );
  }
});
