// Renders only the lines near the viewport. All lines have the same height.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { useSize } from "../../size";
import type { LogBuffer, LogLine } from "./log-buffer";
import type { LogSearch } from "./search";

/** In CSS pixels. */
const LINE_HEIGHT = 20;
const OVERSCAN_LINES = 40;

interface LogLinesProps {
  buffer: LogBuffer;
  search: LogSearch;
  /** The current match. Each new object scrolls to it. */
  target?: { line: number };
  follow: boolean;
  onFollow: (follow: boolean) => void;
}

export function LogLines({ buffer, search, target, follow, onFollow }: LogLinesProps) {
  const { lines, dropped, total } = buffer;
  const { ref, height } = useSize();
  const [top, setTop] = useState(0);
  const previous = useRef({ dropped, target: undefined as typeof target });

  // Recording the position here lets `handleScroll` tell the user's scrolling from this.
  function scrollTo(position: number) {
    ref.current!.scrollTop = position;
    setTop(ref.current!.scrollTop);
  }

  function handleScroll() {
    const { scrollTop, scrollHeight, clientHeight } = ref.current!;
    if (scrollTop === top) return;
    setTop(scrollTop);
    onFollow(scrollHeight - scrollTop - clientHeight < 2);
  }

  useLayoutEffect(() => {
    const { scrollTop, scrollHeight } = ref.current!;
    const removed = dropped - previous.current.dropped;
    previous.current.dropped = dropped;
    // New output can arrive between the user's scrolling and its event.
    if (follow && scrollTop >= top) scrollTo(scrollHeight);
    else if (!follow && removed > 0) scrollTo(scrollTop - removed * LINE_HEIGHT);
  }, [follow, total, dropped, height]);

  useLayoutEffect(() => {
    if (target) scrollTo((target.line - dropped) * LINE_HEIGHT - ref.current!.clientHeight / 2);
  }, [target]);

  // A match in a long line also needs horizontal scrolling, once its line is rendered.
  useLayoutEffect(() => {
    const mark = ref.current!.querySelector(".log-line-current mark");
    if (!mark || previous.current.target === target) return;
    previous.current.target = target;
    mark.scrollIntoView({ block: "nearest", inline: "center" });
  });

  const first = Math.max(0, Math.floor(top / LINE_HEIGHT) - OVERSCAN_LINES);
  const end = Math.ceil((top + height) / LINE_HEIGHT) + OVERSCAN_LINES;
  const style = {
    height: `${lines.length * LINE_HEIGHT}px`,
    paddingTop: `${Math.min(first, lines.length) * LINE_HEIGHT}px`,
    "--line-height": `${LINE_HEIGHT}px`,
    "--digits": String(total).length,
  };
  return (
    <div
      ref={ref}
      class="log-lines mono"
      role="log"
      aria-live="off"
      aria-label="Log output"
      tabIndex={0}
      onScroll={handleScroll}
    >
      <div style={style}>
        {lines.slice(first, end).map((line, offset) => {
          const position = dropped + first + offset;
          return (
            <div
              key={position}
              class={position === target?.line ? "log-line log-line-current" : "log-line"}
              data-number={position + 1}
            >
              <LineText line={line} search={search} />
            </div>
          );
        })}
      </div>
    </div>
  );
}

function LineText({ line, search }: { line: LogLine; search: LogSearch }) {
  const { spans, isCut } = useMemo(() => search.excerpt(line), [line, search]);
  return (
    <span>
      {spans.map(({ text, classes, marked }) =>
        marked ? <mark>{text}</mark> : <span class={classes}>{text}</span>,
      )}
      {isCut && <span class="muted"> … (download the log for the rest)</span>}
      {spans.length === 0 && <br />}
    </span>
  );
}
