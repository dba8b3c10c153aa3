// Writes the assets that the gateway embeds. With --check, fails instead if they are out of date.
// The output depends only on the sources and the lock file.

import { build } from "esbuild";
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const root = import.meta.dirname;
const outdir = join(root, "../crates/batch/dashboard/assets");
const read = (...path) => readFileSync(join(root, ...path), "utf8");

// The licences require their text to accompany every copy, including the one in the binary.
const licences = Object.entries(JSON.parse(read("package.json")).dependencies).map(
  ([name, version]) => `/*! ${name} ${version}\n\n${read("node_modules", name, "LICENSE")}\n*/`,
);

const { outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: { app: "src/main.tsx" },
  outdir,
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox120", "safari17.5"],
  footer: { js: licences.join("\n").replaceAll("\r", "") },
  write: false,
});
const staticFiles = readdirSync(join(root, "public")).map((name) => ({
  path: join(outdir, name),
  text: read("public", name),
}));

for (const { path, text } of [...outputFiles, ...staticFiles]) {
  // Unchanged files keep their modification time, so that Cargo does not rebuild.
  if (existsSync(path) && readFileSync(path, "utf8") === text) continue;
  if (process.argv.includes("--check")) {
    console.error(`${path} does not match its sources; run \`npm run build\` in ui/`);
    process.exitCode = 1;
  } else {
    mkdirSync(outdir, { recursive: true });
    writeFileSync(path, text);
  }
}
