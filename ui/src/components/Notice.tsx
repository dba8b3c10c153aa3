import type { ComponentChildren } from "preact";
import { Icon } from "./Icon";
import type { Appearance } from "./StateBadge";

export type NoticeKind = "info" | "success" | "warning" | "error";

const APPEARANCE: Record<NoticeKind, Appearance> = {
  info: { tone: "accent", icon: "info" },
  success: { tone: "success", icon: "check" },
  warning: { tone: "warning", icon: "warning" },
  error: { tone: "danger", icon: "warning" },
};

export function Notice({ kind, children }: { kind: NoticeKind; children: ComponentChildren }) {
  const { tone, icon } = APPEARANCE[kind];
  return (
    <div class={`notice tone-${tone}`} role={kind === "error" ? "alert" : "status"}>
      <Icon name={icon} />
      <div>{children}</div>
    </div>
  );
}

/** Shows the `warnings` of a response, if there are any. */
export function Warnings({ warnings }: { warnings?: string[] }) {
  if (!warnings?.length) return null;
  return (
    <Notice kind="warning">
      {warnings.map((warning) => (
        <p>{warning}</p>
      ))}
    </Notice>
  );
}
