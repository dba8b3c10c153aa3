// Draws the item grid. Each state has a glyph of its own besides its colour.

import { readToken } from "./chart";
import type { CellState, Grid } from "./grid-model";

/** `fill` and `ink` are design tokens, and `glyph` is an SVG path in a 16 by 16 box. */
export const CELL_STYLES = {
  Succeeded: {
    label: "succeeded",
    fill: "success-fill",
    ink: "success",
    glyph: "M5 8.3l2.2 2.2L11 6",
  },
  Failed: { label: "failed", fill: "danger", ink: "surface", glyph: "M5 5l6 6M11 5l-6 6" },
  Running: { label: "running", fill: "accent", ink: "surface", glyph: "M6 5v6l5-3z" },
  Retrying: { label: "retrying", fill: "warning", ink: "surface", glyph: "M8 4v4.5M8 11.5v.1" },
  Cancelled: { label: "cancelled", fill: "text-muted", ink: "surface", glyph: "M11 5l-6 6" },
  Stopped: { label: "stopped", fill: "text-muted", ink: "surface", glyph: "M5.5 5.5h5v5h-5z" },
  Pending: { label: "pending", fill: "border", ink: "border", glyph: "" },
  NotStarted: { label: "not started", fill: "border", ink: "text-muted", glyph: "M6 8h4" },
} satisfies Record<CellState, object>;

export const ITEM_STATES = Object.keys(CELL_STYLES) as CellState[];
export const CELL_GAP = 2;

export function drawGrid(canvas: HTMLCanvasElement, { cells, columns, rows, pitch }: Grid) {
  const toPixels = (length: number) => Math.round(length * devicePixelRatio);
  canvas.width = toPixels(columns * pitch);
  canvas.height = toPixels(rows * pitch);
  const context = canvas.getContext("2d")!;
  const tiles = new Map(
    ITEM_STATES.map((state) => [state, drawTile(state, toPixels(pitch - CELL_GAP))]),
  );
  cells.forEach(({ state }, position) => {
    const [column, row] = [position % columns, Math.floor(position / columns)];
    context.putImageData(tiles.get(state)!, toPixels(column * pitch), toPixels(row * pitch));
  });
}

function drawTile(state: CellState, size: number): ImageData {
  const { fill, ink, glyph } = CELL_STYLES[state];
  const context = new OffscreenCanvas(size, size).getContext("2d", { willReadFrequently: true })!;
  context.scale(size / 16, size / 16);
  context.fillStyle = readToken(fill);
  context.roundRect(0, 0, 16, 16, 2.5);
  context.fill();
  context.strokeStyle = readToken(ink);
  context.lineWidth = 1.3;
  context.lineCap = context.lineJoin = "round";
  context.stroke(new Path2D(glyph));
  return context.getImageData(0, 0, size, size);
}
