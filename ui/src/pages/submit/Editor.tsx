import type { Ref } from "preact";
import { useRef } from "preact/hooks";

interface EditorProps {
  text: string;
  readOnly: boolean;
  /** Line numbers start at 1. */
  errorLines: number[];
  inputRef: Ref<HTMLTextAreaElement>;
  onChange: (text: string) => void;
}

/** A transparent text area over a layer with line numbers and error marks. */
export function Editor({ text, readOnly, errorLines, inputRef, onChange }: EditorProps) {
  const backdrop = useRef<HTMLDivElement>(null);
  return (
    <div class="editor mono">
      <div class="editor-backdrop" ref={backdrop} aria-hidden="true">
        {[...new Set(errorLines)].map((line) => (
          <div class="editor-error" style={{ translate: `0 ${line - 1}lh` }}>
            !
          </div>
        ))}
        <pre>
          {text
            .split("\n")
            .map((_, index) => index + 1)
            .join("\n")}
        </pre>
      </div>
      <textarea
        ref={inputRef}
        aria-label="Manifest"
        aria-invalid={errorLines.length > 0}
        spellcheck={false}
        autocapitalize="off"
        wrap="off"
        value={text}
        readOnly={readOnly}
        onInput={(event) => onChange(event.currentTarget.value)}
        onScroll={(event) => backdrop.current?.scrollTo(0, event.currentTarget.scrollTop)}
      />
    </div>
  );
}

/** Selects a line and scrolls to it. */
export function selectLine(input: HTMLTextAreaElement, line: number): void {
  const lines = input.value.split("\n");
  const end = lines.slice(0, line).join("\n").length;
  input.focus();
  input.setSelectionRange(end - (lines[line - 1]?.length ?? 0), end);
  input.scrollTop = (input.scrollHeight * line) / lines.length - input.clientHeight / 2;
}
