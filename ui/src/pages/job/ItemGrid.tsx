// All items of an Indexed Job by state. A cell zooms in if it has several, or else opens the log.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { IndexSets, JobRow } from "../../api/types";
import { Button, Card, showToast } from "../../components";
import { formatCount } from "../../format";
import { navigate } from "../../router";
import { useSize } from "../../size";
import { useTheme } from "../../theme";
import { CELL_GAP, CELL_STYLES, drawGrid, ITEM_STATES } from "./grid-drawing";
import {
  type Cell,
  type Grid,
  layOutGrid,
  moveCursor,
  parseSets,
  type Slice,
  summarize,
} from "./grid-model";
import type { IndexSet } from "./index-set";
import { itemUrl } from "./links";

interface ItemGridProps {
  job: JobRow;
  indexes: IndexSets;
  onDrawn: () => void;
}

export function ItemGrid({ job, indexes, onDrawn }: ItemGridProps) {
  const { ref, width } = useSize();
  const canvas = useRef<HTMLCanvasElement>(null);
  const theme = useTheme();
  const [zooms, setZooms] = useState<(Slice & { cursor: number })[]>([]);
  const [cursor, setCursor] = useState(0);
  const sets = useMemo(() => parseSets(indexes), [JSON.stringify(indexes)]);
  // The Job may have been scaled down since the user zoomed in.
  const zoom = zooms.filter(({ start, length }) => start + length <= sets.all.size).at(-1);
  const visible = summarize(sets, zoom ?? { start: 0, length: sets.all.size });
  const grid = useMemo(() => layOutGrid(sets, visible, width), [sets, zoom, width]);
  const { cells, columns, rows, pitch, itemsPerCell } = grid;

  useLayoutEffect(() => {
    if (width === 0) return;
    drawGrid(canvas.current!, grid);
    onDrawn();
  }, [grid, theme]);

  function open(position: number) {
    const cell = cells[position];
    if (!cell) return;
    if (cell.length === 1) return navigate(itemUrl(job, cell.firstIndex));
    setZooms([...zooms, { ...cell, cursor: position }]);
    setCursor(0);
  }

  function zoomOut() {
    setCursor(zoom?.cursor ?? -1);
    setZooms(zooms.slice(0, -1));
    ref.current?.focus();
  }

  function handleKey(event: KeyboardEvent) {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const target = moveCursor(grid, cells[cursor] ? cursor : 0, event.key);
    if (target !== undefined) setCursor(target);
    else if (event.key === "Enter" || event.key === " ") open(cursor);
    else if (event.key === "Escape") zoomOut();
    else return;
    event.preventDefault();
  }

  const locate = ({ offsetX, offsetY }: MouseEvent) =>
    Math.floor(offsetY / pitch) * columns + Math.floor(offsetX / pitch);
  const controls = (
    <>
      {zoom && <Button onClick={zoomOut}>Zoom out</Button>}
      <GoToIndex job={job} all={sets.all} />
    </>
  );
  return (
    <Card title="Items" actions={controls}>
      <div class="item-grid">
        <div
          class="item-grid-axis"
          aria-hidden="true"
          style={{ lineHeight: `${pitch}px`, width: `${String(visible.lastIndex).length}ch` }}
        >
          {Array.from({ length: rows }, (_, row) => (
            <div>{cells[row * columns]?.firstIndex}</div>
          ))}
        </div>
        <div
          ref={ref}
          class="item-grid-cells"
          role="application"
          tabIndex={0}
          aria-label="Item grid. Arrow keys move, Enter opens and Escape zooms out."
          onKeyDown={handleKey}
        >
          <canvas
            ref={canvas}
            role="img"
            aria-label={describeCell(visible)}
            style={{ width: `${columns * pitch}px`, height: `${rows * pitch}px` }}
            onPointerMove={(event) => setCursor(locate(event))}
            onClick={(event) => open(locate(event))}
          />
          <Cursor grid={grid} position={cursor} />
        </div>
      </div>
      <div class="chart-footer">
        <Legend counts={visible.counts} />
        <span>
          {zoom && `Items ${visible.firstIndex}–${visible.lastIndex}. `}
          {itemsPerCell > 1
            ? `${formatCount(itemsPerCell)} items per cell, marked failed if any is. Select one to zoom in.`
            : "Select an item to open its log."}
        </span>
      </div>
    </Card>
  );
}

function describeCell({ length, firstIndex, lastIndex, state, counts }: Cell): string {
  if (length === 1) return `Item ${firstIndex}: ${CELL_STYLES[state].label}`;
  const parts = ITEM_STATES.filter((state) => counts[state]).map(
    (state) => `${formatCount(counts[state]!)} ${CELL_STYLES[state].label}`,
  );
  return `Items ${firstIndex}–${lastIndex}: ${parts.join(", ")}`;
}

function Cursor({ grid: { cells, columns, pitch }, position }: { grid: Grid; position: number }) {
  const cell = cells[position];
  if (!cell) return null;
  const column = position % columns;
  const style = {
    left: `${column * pitch}px`,
    top: `${Math.floor(position / columns) * pitch}px`,
    width: `${pitch - CELL_GAP}px`,
  };
  return (
    <div class="item-grid-cursor" style={style}>
      <div
        class="chart-tooltip"
        role="status"
        style={{ translate: `${(-100 * column) / columns}%` }}
      >
        {describeCell(cell)}
      </div>
    </div>
  );
}

function Legend({ counts }: Pick<Cell, "counts">) {
  return (
    <ul class="chart-legend">
      {ITEM_STATES.filter((state) => counts[state]).map((state) => {
        const { label, fill, ink, glyph } = CELL_STYLES[state];
        return (
          <li key={state}>
            <svg
              class="icon"
              viewBox="0 0 16 16"
              aria-hidden="true"
              style={{ background: `var(--${fill})`, color: `var(--${ink})` }}
            >
              <path d={glyph} />
            </svg>
            {formatCount(counts[state]!)} {label}
          </li>
        );
      })}
    </ul>
  );
}

function GoToIndex({ job, all }: { job: JobRow; all: IndexSet }) {
  const [value, setValue] = useState("");
  function submit(event: Event) {
    event.preventDefault();
    const index = Number(value);
    if (all.has(index)) navigate(itemUrl(job, index));
    else showToast(`${job.name} has no item with index ${value}.`, "info");
  }
  return (
    <form onSubmit={submit}>
      <input
        class="index-input"
        type="number"
        required
        min={0}
        aria-label="Go to index"
        placeholder="Go to index"
        value={value}
        onInput={(event) => setValue(event.currentTarget.value)}
      />
    </form>
  );
}
