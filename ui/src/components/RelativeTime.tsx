import { formatRelative, formatTime } from "../format";

export function RelativeTime({ time }: { time: string }) {
  return (
    <time dateTime={time} title={formatTime(time)}>
      {formatRelative(time)}
    </time>
  );
}
