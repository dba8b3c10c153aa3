// The files that an attempt has stored with --collect. They can be saved, but never opened here.

import { jobPath, request } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { CollectedFiles as FileList, JobRow } from "../../api/types";
import { Button, Notice, showError } from "../../components";
import { saveFile } from "../../download";
import { formatBytes, pluralize } from "../../format";
import { withQuery } from "../../router";

/** The files never change, but they can expire. */
const FILES_POLL = { intervalMs: 600_000 };
const MAX_FILES_SHOWN_AT_FIRST = 4;

export function CollectedFiles({ job, snapshot }: { job: JobRow; snapshot: string }) {
  const base = jobPath(job.namespace, job.uid);
  const { data, error } = usePoll<FileList>(withQuery(`${base}/files`, { snapshot }), FILES_POLL);
  if (!data?.total) {
    return error ? <Notice kind="warning">Cannot list the files: {error.message}</Notice> : null;
  }

  async function download(path: string) {
    const response = await request(withQuery(`${base}/file`, { snapshot, path }));
    saveFile(path.slice(path.lastIndexOf("/") + 1), await response.blob());
  }

  return (
    <details class="log-toolbar collected-files" open={data.total <= MAX_FILES_SHOWN_AT_FIRST}>
      <summary>{pluralize(data.total, "collected file")}</summary>
      <ul>
        {data.files.map(({ path, bytes }) => (
          <li key={path}>
            <code>{path}</code>
            <span class="small muted">{formatBytes(bytes)}</span>
            <Button label={`Save ${path}`} onClick={() => download(path).catch(showError)}>
              Save
            </Button>
          </li>
        ))}
      </ul>
      {data.total > data.files.length && (
        <p class="small muted">
          This list is cut short.{" "}
          <code>
            piecework results {job.uid} -n {job.namespace} --dir DIR
          </code>{" "}
          downloads all files.
        </p>
      )}
    </details>
  );
}
