import type { JobList, JobState } from "../../api/types";
import { Icon, STATE_APPEARANCE } from "../../components";
import { formatCount } from "../../format";
import { setQuery } from "../../router";

// The common states are always shown, so that their buttons stay in place as Jobs progress.
const COMMON_STATES: JobState[] = ["Running", "Waiting", "Failed", "Complete"];
const OTHER_STATES: JobState[] = ["Suspended", "Cancelled", "Interrupted"];

/** The number of Jobs in each state, as buttons that edit the URL's `state` parameter. */
export function StateFilter({
  counts,
  selected,
}: {
  counts: JobList["counts"];
  selected?: string;
}) {
  const total = Object.values(counts).reduce((sum, count) => sum + count, 0);
  const others = OTHER_STATES.filter((state) => counts[state] || state === selected);
  return (
    <div class="state-filter" role="group" aria-label="Filter by state">
      <button
        class="button button-quiet"
        aria-pressed={!selected}
        onClick={() => setQuery({ state: undefined })}
      >
        All <b>{formatCount(total)}</b>
      </button>
      {[...COMMON_STATES, ...others].map((state) => (
        <button
          key={state}
          class={`button button-quiet tone-${STATE_APPEARANCE[state].tone}`}
          aria-pressed={state === selected}
          onClick={() => setQuery({ state: state === selected ? undefined : state })}
        >
          <Icon name={STATE_APPEARANCE[state].icon} />
          {state} <b>{formatCount(counts[state] ?? 0)}</b>
        </button>
      ))}
    </div>
  );
}
