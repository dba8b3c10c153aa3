// The list of attempts and its filters, which are kept in the URL.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { Attempt, AttemptList } from "../../api/types";
import { Button, Icon, RelativeTime, STATE_APPEARANCE } from "../../components";
import { setQuery } from "../../router";
import { describeOutcome, nameAttempt } from "./attempts";

export interface AttemptFilter {
  index?: string;
  pod?: string;
  failed?: true;
}

interface AttemptPickerProps {
  list?: AttemptList;
  filter: AttemptFilter;
  selected?: Attempt;
}

const setFilter = (changes: AttemptFilter) =>
  setQuery({ ...changes, attempt: undefined, cause: undefined });

export function AttemptPicker({ list, filter, selected }: AttemptPickerProps) {
  const attempts = list?.attempts ?? [];
  const indexed = attempts.length === 0 || attempts.some(({ index }) => index !== undefined);
  const showContainer = new Set(attempts.map(({ container }) => container)).size > 1;
  const isEarlier = ({ id, index, container }: Attempt) =>
    index !== undefined &&
    attempts.find((other) => other.index === index && other.container === container)?.id !== id;
  const ref = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    ref.current?.querySelector(":checked")?.scrollIntoView({ block: "nearest" });
  }, [selected?.id]);

  return (
    <section class="card attempt-picker" aria-label="Attempts">
      <div class="row log-toolbar">
        {indexed && (
          <input
            class="index-input"
            type="number"
            min={0}
            aria-label="Item index"
            placeholder="Item index"
            value={filter.index ?? ""}
            onInput={(event) => setFilter({ index: event.currentTarget.value, pod: undefined })}
          />
        )}
        <label class="row">
          <input
            type="checkbox"
            checked={filter.failed ?? false}
            onChange={(event) => setFilter({ failed: event.currentTarget.checked || undefined })}
          />
          Failed only
        </label>
        {filter.pod && <Button onClick={() => setFilter({ pod: undefined })}>Show all Pods</Button>}
      </div>
      <div ref={ref} class="attempt-list" role="radiogroup" aria-label="Attempt">
        {attempts.map((attempt) => (
          <AttemptOption
            key={attempt.id}
            attempt={attempt}
            checked={attempt.id === selected?.id}
            showContainer={showContainer}
            earlier={isEarlier(attempt)}
          />
        ))}
        {list?.hasMore && (
          <p class="card-body small muted">
            These are the latest {attempts.length} attempts. Use the filters to find earlier ones.
          </p>
        )}
      </div>
    </section>
  );
}

function AttemptOption(props: {
  attempt: Attempt;
  checked: boolean;
  showContainer: boolean;
  earlier: boolean;
}) {
  const { attempt, checked, showContainer, earlier } = props;
  const { tone, icon } = STATE_APPEARANCE[attempt.state];
  const time = attempt.phases.at(-1)?.start;
  const details = [
    showContainer && attempt.container,
    describeOutcome(attempt),
    earlier && "earlier",
    attempt.restart > 0 && `restart ${attempt.restart}`,
  ];
  return (
    <label class={`attempt-option tone-${tone}`}>
      <input
        type="radio"
        name="attempt"
        checked={checked}
        onChange={() => setQuery({ attempt: attempt.id })}
      />
      <Icon name={icon} />
      <span class="attempt-name">
        {nameAttempt(attempt)} <span class="muted">{attempt.input}</span>
      </span>
      <span class="small muted">{time && <RelativeTime time={time} />}</span>
      <span class="attempt-details small muted">{details.filter(Boolean).join(" · ")}</span>
    </label>
  );
}
