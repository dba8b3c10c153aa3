// Runs the piecework binary under test.

import { execFile, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const REPOSITORY = fileURLToPath(new URL("../../..", import.meta.url));
const BINARY = process.env.PIECEWORK ?? `${REPOSITORY}target/debug/piecework`;
const HOME = mkdtempSync(join(tmpdir(), "piecework-ui-home-"));
process.once("exit", () => rmSync(HOME, { recursive: true, force: true }));
// Keeps the commands away from the developer's own cluster, cache and browser.
const ENVIRONMENT = {
  PATH: process.env.PATH,
  HOME,
  BROWSER: "true",
  PIECEWORK_CONFIG: "/dev/null",
};

/** Runs a command to its end and returns its standard output. Throws if it fails. */
export async function runPiecework(args: string[], input?: string, cwd?: string): Promise<string> {
  const result = promisify(execFile)(BINARY, args, { env: ENVIRONMENT, cwd });
  result.child.stdin?.end(input);
  return (await result).stdout;
}

/** A command that runs until it is stopped. */
export class BackgroundProcess {
  /** Resolves to the exit code. */
  readonly exited: Promise<number | null>;
  private readonly child;
  private readonly lines;
  private log = "";

  /** `stream` selects the output that `waitForLine` reads. */
  constructor(args: string[], stream: "stdout" | "stderr" = "stdout", env: NodeJS.ProcessEnv = {}) {
    // In its own process group, a server survives Ctrl-C and can still remove its containers.
    this.child = spawn(BINARY, args, { env: { ...ENVIRONMENT, ...env }, detached: true });
    this.exited = new Promise((resolve) => this.child.once("exit", resolve));
    this.lines = createInterface(this.child[stream])[Symbol.asyncIterator]();
    for (const output of [this.child.stdout, this.child.stderr]) {
      output.on("data", (chunk) => (this.log += chunk));
    }
  }

  /** Skips to the next line that matches, and returns the matching text. */
  async waitForLine(pattern: RegExp): Promise<string> {
    for (;;) {
      const { done, value } = await this.lines.next();
      if (done) {
        throw new Error(`${this.child.spawnargs.join(" ")} never printed ${pattern}:\n${this.log}`);
      }
      const match = pattern.exec(value);
      if (match) return match[0];
    }
  }

  pressEnter(): void {
    this.child.stdin.write("\n");
  }

  async stop(): Promise<void> {
    this.child.kill("SIGTERM");
    await this.exited;
  }
}
