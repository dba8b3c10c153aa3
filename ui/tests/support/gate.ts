// Lets a test decide when a container continues.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export class Gate {
  private readonly directory = mkdtempSync(join(tmpdir(), "piecework-gate-"));
  /** The flag for `submit` or `run`. */
  readonly mount = `--mount ${this.directory}:/gate`;
  /** A shell command that blocks until the gate is open. */
  readonly wait = "until [ -e /gate/open ]; do sleep 0.1; done";

  open(): void {
    writeFileSync(join(this.directory, "open"), "");
  }

  remove(): void {
    rmSync(this.directory, { recursive: true });
  }
}
