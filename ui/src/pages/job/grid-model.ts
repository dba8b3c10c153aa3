// Divides a Job's items among a bounded number of grid cells.

import type { IndexSets, ItemState } from "../../api/types";
import { IndexSet } from "./index-set";

/** A cell with several items shows the first of these states that any of them has. */
const STATES_BY_PRIORITY = [
  "Failed",
  "Retrying",
  "Running",
  "Cancelled",
  "Stopped",
  "Pending",
  "NotStarted",
  "Succeeded",
] as const;
/** Distances between cells, in CSS pixels. */
const PITCHES = [28, 22, 18];
const MIN_PITCH = 14;
const MAX_HEIGHT = 224;

/** The grid also marks the pending items that have failed before. */
export type CellState = ItemState | "Retrying";

export interface ItemSets {
  all: IndexSet;
  listed: [CellState, IndexSet][];
  others: ItemState;
}

/** Consecutive positions in the set of all items. With `--array`, they differ from the indexes. */
export interface Slice {
  start: number;
  length: number;
}

export interface Cell extends Slice {
  firstIndex: number;
  lastIndex: number;
  counts: Partial<Record<CellState, number>>;
  state: CellState;
}

export interface Grid {
  cells: Cell[];
  itemsPerCell: number;
  columns: number;
  rows: number;
  pitch: number;
}

export function parseSets({ all, states, retrying, others }: IndexSets): ItemSets {
  const texts = Object.entries({ ...states, Retrying: retrying }) as [CellState, string][];
  const listed = texts.map(([state, text]): [CellState, IndexSet] => [state, new IndexSet(text)]);
  return { all: new IndexSet(all), listed, others };
}

export function summarize(sets: ItemSets, { start, length }: Slice): Cell {
  const firstIndex = sets.all.at(start) ?? 0;
  const lastIndex = sets.all.at(start + length - 1) ?? -1;
  const counts: Cell["counts"] = {};
  let remaining = length;
  for (const [state, set] of sets.listed) {
    counts[state] = set.count(firstIndex, lastIndex);
    remaining -= counts[state];
  }
  counts[sets.others] = Math.max(0, remaining);
  const state = STATES_BY_PRIORITY.find((state) => counts[state]) ?? sets.others;
  return { start, length, firstIndex, lastIndex, counts, state };
}

/** Lays out `slice` in `width` CSS pixels, with the largest cells that fit. */
export function layOutGrid(sets: ItemSets, slice: Slice, width: number): Grid {
  // Multiples of five columns make rows start at round numbers.
  const countColumns = (pitch: number) => Math.max(5, Math.floor(width / pitch / 5) * 5);
  const countCells = (pitch: number) => countColumns(pitch) * Math.floor(MAX_HEIGHT / pitch);
  const nominalPitch = PITCHES.find((pitch) => countCells(pitch) >= slice.length) ?? MIN_PITCH;
  const columns = countColumns(nominalPitch);
  const itemsPerCell = roundUp(slice.length / countCells(nominalPitch));
  const cells = [];
  for (let offset = 0; offset < slice.length; offset += itemsPerCell) {
    const length = Math.min(itemsPerCell, slice.length - offset);
    cells.push(summarize(sets, { start: slice.start + offset, length }));
  }
  const pitch = Math.max(nominalPitch, Math.floor(width / columns));
  return { cells, itemsPerCell, columns, rows: Math.ceil(cells.length / columns), pitch };
}

/** Returns the cell that `key` moves to, or `undefined` if it is not a navigation key. */
export function moveCursor({ cells, columns }: Grid, from: number, key: string) {
  const targets: Record<string, number> = {
    ArrowLeft: from - 1,
    ArrowRight: from + 1,
    ArrowUp: from - columns,
    ArrowDown: from + columns,
    Home: 0,
    End: cells.length - 1,
  };
  const target = targets[key];
  return target === undefined || cells[target] ? target : from;
}

/** Rounds up to 1, 2, 5, 10, 20 and so on. */
function roundUp(value: number): number {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(1, value)));
  return magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= value) ?? 10);
}
