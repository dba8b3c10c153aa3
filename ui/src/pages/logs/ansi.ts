// Turns terminal output into spans of text with CSS classes.

import Anser from "anser";

export interface Span {
  text: string;
  classes: string;
}

const STYLE = /\x1b\[[\d;]{0,64}m/g;
const RESET = /^\x1b\[0*[;m]/;
/** A style (captured), any other escape sequence, or a control character other than tab. */
const CONTROL = new RegExp(
  [
    `(${STYLE.source})`,
    /\x1b\[[0-?]*[ -/]*[@-~]?/.source,
    /\x1b\][^\x07\x1b]*/.source,
    /\x1b[ -/]*[0-~]/.source,
    /[\x00-\x08\x0a-\x1f\x7f]/.source,
  ].join("|"),
  "g",
);
const MAX_CARRIED_STYLES = 8;
const HUES = ["red", "yellow", "green", "cyan", "blue", "magenta"];
/** Colours whose channels differ by less than this count as grey. */
const MIN_CHROMA = 40;

/** Returns the text of one line as it is displayed. */
export function stripControls(line: string): string {
  return line.replace(CONTROL, "");
}

/** Returns the style sequences that are still in effect at the end of `text`. */
export function carryStyles(text: string): string {
  const styles = new Set<string>();
  for (const style of text.match(STYLE) ?? []) {
    if (RESET.test(style)) styles.clear();
    styles.delete(style);
    styles.add(style);
  }
  return [...styles].slice(-MAX_CARRIED_STYLES).join("");
}

export function parseSpans(line: string): Span[] {
  return Anser.ansiToJson(line.replace(CONTROL, "$1"), { remove_empty: true }).map((entry) => {
    const background = nameHue(entry.bg);
    const names = [nameHue(entry.fg), background && `on-${background}`, ...entry.decorations];
    const classes = names.flatMap((name) => (name ? [`ansi-${name}`] : [])).join(" ");
    return { text: entry.content, classes };
  });
}

/**
 * Maps `R, G, B` to the nearest of six hues, and greys to none. Programs assume a background, so
 * their exact colours would be unreadable in one of the themes.
 */
function nameHue(colour: string | null): string | undefined {
  const [red = 0, green = 0, blue = 0] = (colour ?? "").split(",").map(Number);
  if (Math.max(red, green, blue) - Math.min(red, green, blue) < MIN_CHROMA) return undefined;
  const angle = Math.atan2(Math.sqrt(3) * (green - blue), 2 * red - green - blue);
  return HUES.at(Math.round(angle / (Math.PI / 3)));
}
