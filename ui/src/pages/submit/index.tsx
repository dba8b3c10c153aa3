import { useEffect, useRef, useState } from "preact/hooks";
import { type ApiError, namespacePath, post, postQuery, toApiError } from "../../api/client";
import { usePermissions, useSession } from "../../api/session";
import type { ActionResult, QuickJob } from "../../api/types";
import { Button, Card, Notice, showError, showResult, showToast, Warnings } from "../../components";
import { formatBytes } from "../../format";
import { jobUrl, navigate, useTitle } from "../../router";
import { useStore } from "../../store";
import { type Draft, draftStore, updateDraft } from "./draft";
import { Editor, selectLine } from "./Editor";
import { QuickForm } from "./QuickForm";
import "./submit.css";

const MAX_FILE_BYTES = 3 * 1024 * 1024;

/** The manifest of the last valid form, and the error of the current one. Unset at first. */
function usePreview(job: QuickJob) {
  const [preview, setPreview] = useState<{ text?: string; error?: ApiError }>();
  useEffect(() => {
    let current = true;
    postQuery<string>("/manifest", job).then(
      (text) => current && setPreview({ text }),
      (error) => current && setPreview((old) => ({ ...old, error: toApiError(error) })),
    );
    return () => void (current = false);
  }, [job]);
  return preview;
}

export function SubmitPage() {
  useTitle("Submit a Job");
  const { defaultNamespace, namespaces } = useSession();
  const draft = useStore(draftStore);
  const namespace = draft.namespace ?? defaultNamespace;
  const preview = usePreview(draft.job);
  const disabledReason = usePermissions(namespace)("submit");
  const [reply, setReply] = useState<{ draft?: Draft; result?: ActionResult; error?: ApiError }>(
    {},
  );
  const editor = useRef<HTMLTextAreaElement>(null);

  async function send(dryRun: boolean) {
    try {
      const work = draft.edited === undefined ? { form: draft.job } : { manifest: draft.edited };
      const result = await post(`${namespacePath(namespace)}/submit`, { ...work, dryRun });
      const [first, ...others] = result.created;
      if (dryRun || !first) return setReply({ draft, result });
      showResult(result);
      navigate(others.length > 0 ? "/" : jobUrl(first.namespace, first.uid));
    } catch (error) {
      setReply({ draft, error: toApiError(error) });
    }
  }

  // Any edit ends a reply, except that a manifest's errors stay while the user corrects them.
  const current = reply.draft === draft ? reply : {};
  const isManifest = draft.edited !== undefined && reply.draft?.edited !== undefined;
  const rejection = isManifest ? reply.error : current.error;
  return (
    <>
      <div class="page-header">
        <h1>Submit a Job</h1>
        <div class="row">
          <label class="muted" for="submit-namespace">
            Namespace
          </label>
          <select
            id="submit-namespace"
            value={namespace}
            onChange={(event) => updateDraft({ namespace: event.currentTarget.value })}
          >
            {[...new Set([...namespaces, namespace])].map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        </div>
      </div>
      <div class="submit-layout">
        <Card title="Quick form">
          <div class="stack">
            <QuickForm
              job={draft.job}
              disabled={draft.edited !== undefined}
              onChange={(job) => updateDraft({ job })}
            />
            {draft.edited === undefined && preview?.error && (
              <Warnings warnings={[preview.error.message]} />
            )}
            {draft.edited !== undefined && (
              <Button onClick={() => updateDraft({ edited: undefined })}>
                Discard YAML edits and use the form
              </Button>
            )}
          </div>
        </Card>
        <Card
          title="YAML"
          actions={<OpenFile onOpen={(edited) => updateDraft({ edited })} />}
          flush
        >
          <Editor
            text={draft.edited ?? preview?.text ?? ""}
            readOnly={!preview}
            errorLines={current.error?.causes.flatMap((cause) => cause.line ?? []) ?? []}
            inputRef={editor}
            onChange={(edited) => updateDraft({ edited })}
          />
          <div class="card-body stack">
            {rejection && (
              <Rejection
                error={rejection}
                onSelect={(line) => editor.current && selectLine(editor.current, line)}
              />
            )}
            {current.result && <Notice kind="success">{current.result.message}</Notice>}
            <Warnings warnings={current.result?.warnings} />
            <div class="row">
              <Button variant="primary" disabledReason={disabledReason} onClick={() => send(false)}>
                Submit
              </Button>
              <Button disabledReason={disabledReason} onClick={() => send(true)}>
                Validate
              </Button>
              <span class="small muted">{disabledReason}</span>
            </div>
          </div>
        </Card>
      </div>
    </>
  );
}

function OpenFile({ onOpen }: { onOpen: (text: string) => void }) {
  const picker = useRef<HTMLInputElement>(null);

  async function read(input: HTMLInputElement) {
    const file = input.files?.[0];
    if (file && file.size > MAX_FILE_BYTES) {
      showToast(
        `${file.name} is larger than ${formatBytes(MAX_FILE_BYTES)}; use piecework submit.`,
        "error",
      );
    } else {
      await file?.text().then(onOpen, showError);
    }
    // Otherwise, choosing the same file again would not count as a change.
    input.value = "";
  }

  return (
    <>
      <Button onClick={() => picker.current?.click()}>Open file…</Button>
      <input
        ref={picker}
        type="file"
        accept=".yaml,.yml,.json"
        hidden
        onChange={(event) => read(event.currentTarget)}
      />
    </>
  );
}

function Rejection({ error, onSelect }: { error: ApiError; onSelect: (line: number) => void }) {
  return (
    <Notice kind="error">
      <p class="sentence">{error.message}</p>
      {error.causes.map(({ field, line, message }) => (
        <p class="submit-cause">
          {line !== undefined && <button onClick={() => onSelect(line)}>Line {line}</button>}
          <span>
            {field && !message.includes(field) && <code>{field}: </code>}
            {message}
          </span>
        </p>
      ))}
    </Notice>
  );
}
