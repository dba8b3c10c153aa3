/** The fields of the quick form, as typed. The server validates them. */
export interface QuickJob {
  name: string;
  image: string;
  command: string;
  count: string;
  parallelism: string;
}

/** A JSON string is also a YAML string. */
const quote = (text: string) => JSON.stringify(text.trim());

/** Writes an Indexed Job in which, as with `piecework submit`, every item is tried once. */
export function buildManifest({ name, image, command, count, parallelism }: QuickJob): string {
  // Kubernetes reduces `$$` to `$` before the shell sees it.
  const script = command.trim().replaceAll("$$", () => "$$$$");
  return `apiVersion: batch/v1
kind: Job
metadata:
  ${name.trim() ? `name: ${quote(name)}` : "generateName: job-"}
spec:
  completionMode: Indexed
  completions: ${count || 1}
  parallelism: ${parallelism || 1}
  backoffLimitPerIndex: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: ${quote(image)}
${script && `          command: ["sh", "-c", ${quote(script)}]\n`}`;
}
