// Keeps the end of a log as lines, in bounded memory.

import { carryStyles, stripControls } from "./ansi";

export const LOG_LIMITS = { lines: 200_000, characters: 32_000_000, lineLength: 1_000_000 };

export interface LogLine {
  text: string;
  /** With escape sequences, including the styles inherited from earlier lines. */
  source: string;
  truncated: boolean;
}

export class LogBuffer {
  /** The last line may be incomplete. */
  readonly lines: LogLine[] = [];
  /** The number of lines before `lines`, which were removed or never sent. */
  dropped = 0;
  private characters = 0;
  private styles = "";
  /** The input of the last line if it is incomplete. */
  private partial = "";
  private readonly limits: typeof LOG_LIMITS;

  constructor(limits = LOG_LIMITS) {
    this.limits = limits;
  }

  /** The number of lines in the log so far. */
  get total(): number {
    return this.dropped + this.lines.length;
  }

  /** Adds output, which may end anywhere in a line or an escape sequence. */
  append(chunk: string) {
    if (this.partial) this.characters -= this.lines.pop()?.source.length ?? 0;
    const inputs = (this.partial + chunk).split("\n");
    const rest = inputs.pop()!;
    for (const input of inputs) {
      this.push(this.compact(input));
      if (input.includes("\x1b")) this.styles = carryStyles(this.styles + input);
    }
    this.partial = this.compact(rest);
    if (this.partial) this.push(this.partial);
    this.trim();
  }

  /** Removes text that a carriage return has replaced, and most of the excess of a long line. */
  private compact(input: string): string {
    if (input.length <= this.limits.lineLength && !input.includes("\r")) return input;
    const frames = input.split("\r");
    let shown = frames.length - 1;
    while (shown > 0 && !stripControls(frames[shown]!)) shown--;
    const kept = [carryStyles(frames.slice(0, shown).join("")) + frames[shown]];
    if (shown < frames.length - 1) kept.push(frames.at(-1)!);
    // Without the copy, a substring would keep the whole chunk in memory.
    return structuredClone(
      kept.map((text) => text.slice(0, this.limits.lineLength + 1)).join("\r"),
    );
  }

  private push(input: string) {
    const { lineLength } = this.limits;
    const source = this.styles + input.slice(0, lineLength);
    this.lines.push({ source, text: stripControls(source), truncated: input.length > lineLength });
    this.characters += source.length;
  }

  private trim() {
    const { lines, limits } = this;
    let count = 0;
    while (lines.length - count > limits.lines || this.characters > limits.characters) {
      this.characters -= lines[count++]!.source.length;
    }
    lines.splice(0, count);
    this.dropped += count;
  }
}
