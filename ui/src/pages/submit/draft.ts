import type { QuickJob } from "../../api/types";
import { Store } from "../../store";

const STORAGE_KEY = "submit-draft";

/** What has been entered on the Submit page. It survives navigation and a reload. */
export interface Draft {
  namespace?: string;
  job: QuickJob;
  /** A manifest that was typed or opened. It takes precedence over `job`. */
  edited?: string;
}

const job: QuickJob = {
  name: "",
  image: "busybox",
  command: "echo item {}",
  count: "1",
  parallelism: "1",
  inputs: "",
  cpus: "",
  memory: "",
  gpus: "",
  timeout: "",
};

export const draftStore = new Store<Draft>({
  job,
  ...JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "{}"),
});

const askBeforeUnload = (event: Event) => event.preventDefault();

export function updateDraft(changes: Partial<Draft>) {
  const draft = { ...draftStore.get(), ...changes };
  draftStore.set(draft);
  if (save(draft)) removeEventListener("beforeunload", askBeforeUnload);
  else addEventListener("beforeunload", askBeforeUnload);
}

/** Returns false if the draft is too large, or has a Secret, which a browser might write to disk. */
function save(draft: Draft) {
  sessionStorage.removeItem(STORAGE_KEY);
  if (/\bSecret\b/.test(draft.edited ?? "")) return false;
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(draft));
    return true;
  } catch {
    return false;
  }
}
