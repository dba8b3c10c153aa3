import { expect, test } from "@playwright/test";
import { parseSpans } from "../../src/pages/logs/ansi";
import { LOG_LIMITS, LogBuffer } from "../../src/pages/logs/log-buffer";
import { LogSearch } from "../../src/pages/logs/search";

test("lines and colours do not depend on chunk boundaries", () => {
  const output =
    "\x1b[31ma\r\nb\x1b[0m\n\n10%\r\x1b[K50%\r\x1b[32mdone\r\n\x1b]0;title\x07\x1b[mend";
  for (const chunks of [[output], [...output]]) {
    const buffer = new LogBuffer();
    for (const chunk of chunks) buffer.append(chunk);
    expect(buffer.lines.map((line) => line.text)).toEqual(["a", "b", "", "done", "end"]);
    const classes = buffer.lines.map((line) => parseSpans(line.source)[0]?.classes);
    expect(classes).toEqual(["ansi-red", "ansi-red", undefined, "ansi-green", ""]);
  }
});

test("every colour maps to a theme colour", () => {
  const spans = parseSpans("\x1b[38;2;0;0;90m<b>\x1b[38;5;226mb\x1b[97mc\x1b[1;41md");
  expect(spans.map((span) => span.classes)).toEqual([
    "ansi-blue",
    "ansi-yellow",
    "",
    "ansi-on-red ansi-bold",
  ]);
  expect(spans[0]?.text).toBe("<b>");
});

test("the buffer limits lines, characters and line length", () => {
  const buffer = new LogBuffer({ lines: 3, characters: 10, lineLength: 5 });
  buffer.append("1\n2\n3\n4\n");
  expect(buffer.dropped).toBe(1);
  buffer.append("abcde\n0123456789");
  buffer.append("more");
  expect(buffer.lines).toMatchObject([
    { text: "abcde", truncated: false },
    { text: "01234", truncated: true },
  ]);
  expect(buffer.total).toBe(6);
});

test("search is literal and follows added and dropped lines", () => {
  const buffer = new LogBuffer({ ...LOG_LIMITS, lines: 3 });
  const search = new LogSearch(buffer, "a.b");
  buffer.append("A.B\naxb\na.");
  expect(search.findLines()).toEqual([0]);
  buffer.append("b\na.b\n");
  expect(search.findLines()).toEqual([2, 3]);
});

test("a highlight crosses a change of colour", () => {
  const pieces = new LogSearch(new LogBuffer(), "bc").highlight(parseSpans("ab\x1b[31mcd"));
  expect(pieces.map(({ text, marked }) => (marked ? `[${text}]` : text)).join("")).toBe("a[b][c]d");
});

test("a match far into a long line is found and shown", () => {
  const buffer = new LogBuffer();
  buffer.append(`${"x".repeat(50_000)}needle${"y".repeat(50_000)}\n`);
  const search = new LogSearch(buffer, "needle");
  expect(search.findLines()).toEqual([0]);
  const { spans, isCut } = search.excerpt(buffer.lines[0]!);
  expect(spans.filter((span) => span.marked)).toMatchObject([{ text: "needle" }]);
  expect([spans.map((span) => span.text).join("").length, isCut]).toEqual([10_000, true]);
});
