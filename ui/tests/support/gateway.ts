// A running `piecework ui`.

import { BackgroundProcess } from "./process";

export const LINK = /http:\/\/\S+#code=[\w-]+/;

export class Gateway extends BackgroundProcess {
  private isFirstLink = true;

  constructor(flags: string[], env?: NodeJS.ProcessEnv) {
    super(["ui", "--print-url", ...flags], "stdout", env);
  }

  /** Returns an unused sign-in link to a page. */
  async createLink(path = "/"): Promise<string> {
    if (!this.isFirstLink) this.pressEnter();
    this.isFirstLink = false;
    const { origin, hash } = new URL(await this.waitForLine(LINK));
    return origin + path + hash;
  }
}
