import { expect, test } from "@playwright/test";
import { buildManifest } from "../../src/pages/submit/manifest";

const job = { name: "", image: "busybox", command: "", count: "3", parallelism: "2" };

test("an empty command leaves the image's default", () => {
  expect(buildManifest(job)).not.toContain("command:");
});

test("a command is escaped for YAML and for variable expansion", () => {
  expect(buildManifest({ ...job, command: 'echo "a: b" $$' })).toContain(
    String.raw`["sh", "-c", "echo \"a: b\" $$$$"]`,
  );
});
