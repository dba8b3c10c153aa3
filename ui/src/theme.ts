import { Store, useStore } from "./store";

type Theme = "light" | "dark";

const STORAGE_KEY = "piecework.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const getSystemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");
const theme = new Store(getSystemTheme());

function applyTheme(): void {
  const saved = localStorage.getItem(STORAGE_KEY);
  const current = saved === "light" || saved === "dark" ? saved : getSystemTheme();
  document.documentElement.dataset.theme = current;
  theme.set(current);
}

export function startTheme(): void {
  applyTheme();
  prefersDark.addEventListener("change", applyTheme);
  addEventListener("storage", applyTheme);
}

/** Switches to the other theme. Returning to the system's theme follows the system again. */
export function toggleTheme(): void {
  const next = theme.get() === "dark" ? "light" : "dark";
  if (next === getSystemTheme()) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, next);
  applyTheme();
}

/** The theme in effect. A canvas must be redrawn when it changes. */
export const useTheme = (): Theme => useStore(theme);
