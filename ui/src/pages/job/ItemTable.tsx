// The items of a Job with their parameters, results and usage. The gateway searches and sorts.

import { useState } from "preact/hooks";
import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { ItemList, ItemRow, JobRow } from "../../api/types";
import { Button, Card, SortHeader, StateBadge, Warnings } from "../../components";
import { formatBytes, formatCount, formatDuration, formatMetric, pluralize } from "../../format";
import { withQuery } from "../../router";
import type { ChartSectionProps } from "./chart";
import { itemUrl, logsUrl } from "./links";
import { ResultPlot } from "./ResultPlot";

interface Column {
  title: string;
  sort: string;
  parameter?: number;
  /** Aligned right, and sorted with the largest first. */
  numeric?: boolean;
}

const listColumns = ({ parameters, fields }: ItemList): Column[] => [
  { title: "Item", sort: "item" },
  ...parameters.map((title, parameter) => ({ title, sort: "parameter", parameter })),
  ...fields.map(({ name, numeric }, parameter) => ({
    title: name,
    sort: "field",
    parameter,
    numeric,
  })),
  { title: "Outcome", sort: "outcome" },
  { title: "Duration", sort: "duration", numeric: true },
  { title: "CPU time", sort: "cpu", numeric: true },
  { title: "Peak memory", sort: "memory", numeric: true },
  { title: "Node", sort: "node" },
];

const INITIAL_QUERY = { search: "", sort: "item", parameter: 0, descending: false, page: 0 };

export function ItemTable({ job, intervalMs }: Omit<ChartSectionProps, "shownWarnings">) {
  const [query, setQuery] = useState(INITIAL_QUERY);
  const [plot, setPlot] = useState("");
  const update = (changes: Partial<typeof query>) => setQuery({ ...query, page: 0, ...changes });
  const path = withQuery(`${jobPath(job.namespace, job.uid)}/items`, { ...query, plot });
  const { data, error } = usePoll<ItemList>(path, { intervalMs, keepPrevious: true });

  function renderHeader({ title, sort, parameter = 0, numeric = false }: Column) {
    const sorted = query.sort === sort && query.parameter === parameter;
    const descending = sorted ? !query.descending : numeric;
    return (
      <SortHeader
        title={title}
        class={numeric ? "numeric" : undefined}
        descending={sorted ? query.descending : undefined}
        onClick={() => update({ sort, parameter, descending })}
      />
    );
  }

  const search = (
    <input
      type="search"
      aria-label="Search items"
      aria-keyshortcuts="/"
      placeholder="Text or name=value"
      value={query.search}
      onInput={(event) => update({ search: event.currentTarget.value })}
    />
  );
  const emptyText = query.search ? "No started item matches." : "No items are on record.";
  return (
    <>
      <Warnings warnings={data?.warnings} />
      {data?.plotted && (
        <ResultPlot job={job} list={data} field={data.plotted} onFieldChange={setPlot} />
      )}
      <Card title="Results" actions={search} flush>
        {data?.matches ? (
          <>
            <div class="item-table" id="results">
              <table>
                <thead>
                  <tr>{listColumns(data).map(renderHeader)}</tr>
                </thead>
                <tbody>
                  {data.items.map((item) => (
                    <Row key={item.index ?? item.pod} job={job} item={item} list={data} />
                  ))}
                </tbody>
              </table>
            </div>
            <Pager list={data} onChange={(page) => update({ page })} />
          </>
        ) : (
          <p class="card-body muted">{data ? emptyText : (error?.message ?? "Loading…")}</p>
        )}
      </Card>
    </>
  );
}

function Row({ job, item, list }: { job: JobRow; item: ItemRow; list: ItemList }) {
  const { index, pod } = item;
  const renderNumber = (value: number | undefined, format: (value: number) => string) => (
    <td class="numeric">{value === undefined ? "–" : format(value)}</td>
  );
  return (
    <tr>
      <td>
        <a
          href={
            index === undefined
              ? logsUrl({ ...job, uid: item.runUid ?? job.uid }, { pod })
              : itemUrl(job, index)
          }
          aria-label={`Item ${index ?? pod}`}
        >
          {index ?? pod}
        </a>
      </td>
      {list.parameters.map((_, position) => (
        <td>
          <div class="item-value">{item.values[position]}</div>
        </td>
      ))}
      {list.fields.map(({ numeric }, position) => (
        <td class={numeric ? "numeric" : undefined} title={item.fields[position]}>
          {formatMetric(item.fields[position] ?? "")}
        </td>
      ))}
      <td>
        <StateBadge state={item.state} /> <span class="muted">{item.detail}</span>
      </td>
      {renderNumber(item.durationSeconds, formatDuration)}
      {renderNumber(item.cpuSeconds, formatDuration)}
      {renderNumber(item.peakMemoryBytes, formatBytes)}
      <td>{item.node}</td>
    </tr>
  );
}

function Pager({ list, onChange }: { list: ItemList; onChange: (page: number) => void }) {
  const { matches, page, pages } = list;
  return (
    <div class="page-header item-pager">
      <span class="small muted">
        {pluralize(matches, "item")}
        {pages > 1 && `, page ${formatCount(page + 1)} of ${formatCount(pages)}`}
      </span>
      {pages > 1 && (
        <div class="row">
          <Button
            disabledReason={page === 0 ? "This is the first page." : undefined}
            onClick={() => onChange(page - 1)}
          >
            Previous
          </Button>
          <Button
            disabledReason={page === pages - 1 ? "This is the last page." : undefined}
            onClick={() => onChange(page + 1)}
          >
            Next
          </Button>
        </div>
      )}
    </div>
  );
}
