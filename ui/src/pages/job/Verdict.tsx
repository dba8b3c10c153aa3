// Whether the results are whole and current, in the words of `piecework why`.

import type { Polled } from "../../api/poll";
import type { JobRow, Verdict } from "../../api/types";
import { CopyCommand, Notice } from "../../components";
import { formatCount, pluralize } from "../../format";
import { IndexSet } from "./index-set";

const MAX_INDEX_CHARACTERS = 80;

export function VerdictNotice({ job, verdict }: { job: JobRow; verdict: Polled<Verdict> }) {
  const { data, error } = verdict;
  if (!data) {
    return error ? (
      <Notice kind="warning">Cannot check whether the results are current: {error.message}</Notice>
    ) : null;
  }
  const { lost, stale, reasons, commands } = data;
  if (!lost && !stale) return null;
  const describe = (indexes: string, problem: string) => {
    const { size } = new IndexSet(indexes);
    const list =
      indexes.length > MAX_INDEX_CHARACTERS ? "" : ` (${size === 1 ? "item" : "items"} ${indexes})`;
    return (
      <p>
        <strong>
          {formatCount(size)} of {pluralize(job.succeeded, "result")} {problem}
        </strong>
        {list}
      </p>
    );
  };
  return (
    <section class="verdict" aria-label="Verdict">
      <Notice kind="warning">
        {lost && describe(lost, "can no longer be read")}
        {stale && describe(stale, "may be stale")}
        {reasons.map((reason) => (
          <p key={reason}>{reason}</p>
        ))}
        {commands.map((command) => (
          <CopyCommand key={command} command={command} />
        ))}
      </Notice>
    </section>
  );
}
