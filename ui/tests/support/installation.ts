// A temporary data directory, and the commands and server that use it.

import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { BackgroundProcess, REPOSITORY, runPiecework } from "./process";

export const NODE_NAME = "worker-1";

export class Installation {
  /** The server's address. It stays the same across restarts. */
  address = "127.0.0.1:0";
  private server?: BackgroundProcess;
  private hasAgent = false;

  /** The working directory of commands, which the dashboard shows beside each Job. */
  readonly project: string;

  constructor(readonly directory = mkdtempSync(join(tmpdir(), "piecework-ui-"))) {
    this.project = join(directory, "survey");
    mkdirSync(this.project, { recursive: true });
    // Tests keep their own files here too, which piecework accepts only in a directory of its own.
    writeFileSync(join(directory, "piecework-data-dir"), "");
  }

  /**
   * Runs a command, given as words separated by spaces, and returns its output. A program after
   * `--` runs in the busybox image.
   */
  run(command: string, input?: string): Promise<string> {
    return runPiecework(this.buildArguments(command), input, this.project);
  }

  /** Runs `submit` or `run` for a shell script in the busybox image. */
  runScript(command: string, script: string, input?: string): Promise<string> {
    return runPiecework(this.buildArguments(command, script), input, this.project);
  }

  buildArguments(command: string, script?: string): string[] {
    const [options, program] = command.split(" -- ") as [string, string?];
    const words = script ? ["sh", "-c", script] : program?.split(" ");
    const container = words ? ["--image", "busybox", "--", ...words] : [];
    return [...options.split(" "), "--data-dir", this.directory, ...container];
  }

  async apply(manifest: object): Promise<void> {
    await this.run("apply -f -", JSON.stringify(manifest));
  }

  async createNamespace(name: string, annotations?: Record<string, string>): Promise<void> {
    await this.apply({ apiVersion: "v1", kind: "Namespace", metadata: { name, annotations } });
  }

  /** Binds a new user to a ClusterRole in one namespace, and returns the kubeconfig's path. */
  async createUser(name: string, role: string, namespace: string): Promise<string> {
    const apiGroup = "rbac.authorization.k8s.io";
    await this.apply({
      apiVersion: `${apiGroup}/v1`,
      kind: "RoleBinding",
      metadata: { name, namespace },
      roleRef: { apiGroup, kind: "ClusterRole", name: role },
      subjects: [{ apiGroup, kind: "User", name }],
    });
    const path = join(this.directory, `${name}.kubeconfig`);
    writeFileSync(path, await this.run(`kubeconfig --user ${name}`));
    return path;
  }

  async importBusybox(): Promise<void> {
    await runPiecework([...this.buildArguments("image import"), findBusyboxImage()]);
  }

  async startServer(...flags: string[]): Promise<void> {
    const command = `server --listen ${this.address} --node-name ${NODE_NAME} --eviction-hard=`;
    const server = new BackgroundProcess([...this.buildArguments(command), ...flags]);
    this.address = await server.waitForLine(/127\.0\.0\.1:\d+/);
    this.server = server;
    this.hasAgent = !flags.includes("--no-agent");
  }

  /** Containers keep running. */
  async stopServer(): Promise<void> {
    await this.server?.stop();
  }

  /** Removes all containers, stops the server and deletes the directory. */
  async remove(): Promise<void> {
    try {
      for (const resource of this.hasAgent ? ["cronjobs", "jobs", "pods"] : []) {
        await this.run(`delete ${resource} --all -A --now --ignore-not-found --timeout 60s`);
      }
    } finally {
      await this.stopServer();
    }
    rmSync(this.directory, { recursive: true });
  }
}

/** Returns the path of the OCI layout that `scripts/test-images` has built. */
function findBusyboxImage(): string {
  const layout = join(REPOSITORY, "target/test-images/busybox-image");
  if (!existsSync(layout)) throw new Error(`${layout} is missing: run scripts/setup browser`);
  return layout;
}
