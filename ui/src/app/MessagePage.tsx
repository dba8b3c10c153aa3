import type { ComponentChildren } from "preact";
import { useTitle } from "../router";

/** A page that consists of one message. */
export function MessagePage({ title, children }: { title: string; children: ComponentChildren }) {
  useTitle(title);
  return (
    <div class="empty-state">
      <h1>{title}</h1>
      {children}
    </div>
  );
}
