const CIRCLE = "M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 1 0 0-12.5";

const PATHS = {
  check: "M3 8.5l3.5 3.5L13 4.5",
  cross: "M4 4l8 8M12 4l-8 8",
  play: "M5 3v10l8-5z",
  pause: "M5.5 3.5v9M10.5 3.5v9",
  clock: `${CIRCLE}M8 4.75V8l2 1.5`,
  cancel: `${CIRCLE}M3.75 12.25l8.5-8.5`,
  warning: "M8 2l6.5 11.5h-13zM8 6.5V9M8 11.3v.01",
  info: `${CIRCLE}M8 7.5V11M8 5v.01`,
  copy: "M6 6h8v8H6zM3.5 10H2V2h8v1.5",
  theme: `${CIRCLE}v12.5M9.5 2.5v11M11 3v10M12.5 4v8`,
  keyboard: "M1 3.5h14v9H1zM5 10h6M4.5 6.5h.01M8 6.5h.01M11.5 6.5h.01",
};

export type IconName = keyof typeof PATHS;

/** A decorative icon in the colour of the text. */
export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
