import { useState } from "preact/hooks";
import { usePoll } from "../../api/poll";
import { useSession } from "../../api/session";
import type { JobList } from "../../api/types";
import {
  Button,
  Card,
  CopyCommand,
  EmptyState,
  ErrorState,
  Loading,
  NamespaceFilter,
  Notice,
  useNamespace,
  Warnings,
} from "../../components";
import { pluralize } from "../../format";
import { setQuery, useQuery, useTitle, withQuery } from "../../router";
import { JobTable } from "./JobTable";
import { StateFilter } from "./StateFilter";
import "./jobs.css";

const PAGE_SIZE = 100;
const MAX_ROWS = 1000;

export function JobsPage() {
  useTitle("Jobs");
  const historyOnly = useSession().mode === "history";
  const query = useQuery();
  const namespace = useNamespace();
  const { state, sort, reverse, search = "" } = Object.fromEntries(query);
  const archived = historyOnly || query.get("archived") !== "false";
  const [limit, setLimit] = useState(PAGE_SIZE);
  const { data, error } = usePoll<JobList>(
    withQuery("/jobs", { namespace, search: search.trim(), state, archived, sort, reverse, limit }),
    { keepPrevious: true },
  );

  function renderList() {
    if (!data && error?.status === 403) {
      return (
        <ErrorState error={error}>
          <p>
            If you have access to another namespace, run <code>piecework ui -n NAMESPACE</code>.
          </p>
        </ErrorState>
      );
    }
    if (!data) return error ? <ErrorState error={error} /> : <Loading />;
    if (data.jobs.length > 0) return <JobTable jobs={data.jobs} />;
    if (query.has("namespace") || search || state || !archived) {
      return (
        <EmptyState title="No Jobs match these filters">
          <a class="button" href="/">
            Clear filters
          </a>
        </EmptyState>
      );
    }
    return (
      <EmptyState title="No Jobs yet">
        {historyOnly ? (
          <p>Finished runs are listed here. Try one:</p>
        ) : (
          <p>
            <a href="/submit">Submit a Job</a> here, or from a terminal:
          </p>
        )}
        <CopyCommand
          command={`piecework ${historyOnly ? "run" : "submit"} --image busybox -- echo hello`}
        />
      </EmptyState>
    );
  }

  return (
    <>
      <div class="page-header">
        <h1>Jobs</h1>
        <div class="row jobs-filters" role="search">
          <input
            type="search"
            aria-label="Search Jobs"
            aria-keyshortcuts="/"
            placeholder="Search names or commands"
            value={search}
            onInput={(event) => setQuery({ search: event.currentTarget.value })}
          />
          <NamespaceFilter selected={namespace} />
          {!historyOnly && (
            <label class="row" title="Deleted Jobs that are still in the history">
              <input
                type="checkbox"
                checked={archived}
                onChange={() => setQuery({ archived: archived ? false : undefined })}
              />
              Include archived
            </label>
          )}
        </div>
      </div>
      {historyOnly && (
        <Notice kind="info">
          No server is running. These Jobs are from the history of earlier runs.
        </Notice>
      )}
      <Warnings warnings={data?.warnings} />
      <Card flush>
        {data && <StateFilter counts={data.counts} selected={state} />}
        {renderList()}
      </Card>
      {data?.hasMore && (
        <div class="row muted">
          Showing the first {pluralize(data.jobs.length, "Job")}. Search to find others.
          {data.jobs.length === limit && limit < MAX_ROWS && (
            <Button onClick={() => setLimit(limit + PAGE_SIZE)}>Show more</Button>
          )}
        </div>
      )}
    </>
  );
}
