import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { showToast } from "./Toasts";

interface ButtonProps {
  variant?: "default" | "primary" | "danger" | "quiet";
  type?: "button" | "submit";
  /** The name of a button that shows only an icon. */
  label?: string;
  /** Disables the button. It stays focusable, and gives the reason on hover and when pressed. */
  disabledReason?: string;
  /** If this returns a promise, further clicks are ignored until it settles. */
  onClick?: () => unknown;
  children: ComponentChildren;
}

export function Button(props: ButtonProps) {
  const { variant = "default", type = "button", label, disabledReason, onClick, children } = props;
  const [busy, setBusy] = useState(false);
  const disabled = busy || disabledReason !== undefined;

  function handleClick(event: MouseEvent) {
    if (disabled) {
      event.preventDefault();
      if (disabledReason) showToast(disabledReason, "info");
      return;
    }
    const result = onClick?.();
    if (result instanceof Promise) {
      setBusy(true);
      void result.finally(() => setBusy(false));
    }
  }

  return (
    <button
      type={type}
      class={`button button-${variant}`}
      aria-label={label}
      aria-disabled={disabled}
      title={disabledReason ?? label}
      onClick={handleClick}
    >
      {children}
    </button>
  );
}
