import type { ComponentChildren } from "preact";

interface CardProps {
  title?: string;
  /** Shown opposite the title. */
  actions?: ComponentChildren;
  /** Omits the padding, for tables. */
  flush?: boolean;
  children: ComponentChildren;
}

export function Card({ title, actions, flush, children }: CardProps) {
  return (
    <section class="card" aria-label={title}>
      {title && (
        <div class="card-header">
          <h2>{title}</h2>
          {actions && <div class="row">{actions}</div>}
        </div>
      )}
      {flush ? children : <div class="card-body">{children}</div>}
    </section>
  );
}
