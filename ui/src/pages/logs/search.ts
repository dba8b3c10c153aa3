// Literal, case-insensitive search in a growing log.

import { parseSpans, type Span } from "./ansi";
import type { LogBuffer, LogLine } from "./log-buffer";

/** A longer line would take too long to lay out. */
const MAX_SHOWN_CHARACTERS = 10_000;

export class LogSearch {
  private readonly buffer: LogBuffer;
  private readonly pattern: RegExp | undefined;
  private matches: number[] = [];
  private scanned = 0;

  constructor(buffer: LogBuffer, query: string) {
    this.buffer = buffer;
    const escaped = query.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
    this.pattern = query ? new RegExp(escaped, "gi") : undefined;
  }

  /** Returns the matching lines, counted from 0 at the start of the log. Scans only new output. */
  findLines(): number[] {
    if (!this.pattern) return this.matches;
    const { lines, dropped, total } = this.buffer;
    // The last line of the previous scan may have changed.
    const from = Math.max(dropped, this.scanned - 1);
    this.matches = this.matches.filter((line) => line >= dropped && line < from);
    for (let line = from; line < total; line++) {
      if (lines[line - dropped]!.text.search(this.pattern) >= 0) this.matches.push(line);
    }
    this.scanned = total;
    return this.matches;
  }

  /** Returns the part of a line to show: its start, or else the plain text around its first match. */
  excerpt({ text, source, truncated }: LogLine) {
    const match = this.pattern ? text.search(this.pattern) : -1;
    const half = MAX_SHOWN_CHARACTERS / 2;
    const start = source.length > MAX_SHOWN_CHARACTERS && match > half ? match - half : 0;
    const rest = start > 0 ? `… ${text.slice(start)}` : source;
    return {
      spans: this.highlight(parseSpans(rest.slice(0, MAX_SHOWN_CHARACTERS))),
      isCut: truncated || rest.length > MAX_SHOWN_CHARACTERS,
    };
  }

  /** Splits the spans of a line at its matches, which may cross changes of colour. */
  highlight(spans: Span[]): (Span & { marked?: boolean })[] {
    if (!this.pattern) return spans;
    const line = spans.map((span) => span.text).join("");
    const edges = [...line.matchAll(this.pattern)].flatMap((match) => [
      match.index,
      match.index + match[0].length,
    ]);
    const pieces = [];
    let offset = 0;
    let edge = 0;
    for (const { text, classes } of spans) {
      const spanEnd = offset + text.length;
      while (offset < spanEnd) {
        while (edges[edge] === offset) edge++;
        const end = Math.min(spanEnd, edges[edge] ?? spanEnd);
        pieces.push({ text: line.slice(offset, end), classes, marked: edge % 2 === 1 });
        offset = end;
      }
    }
    return pieces;
  }
}
