import { expect, test } from "@playwright/test";

import { buildAxis, buildNumericAxis } from "../../src/pages/job/plot-model";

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
