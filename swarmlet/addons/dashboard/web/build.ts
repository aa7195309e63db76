/** Builds ../static. With --check it only fails if the files there are not what it would write. */

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { build } from "esbuild";

const STATIC = "../static";

process.chdir(import.meta.dirname);
const { outputFiles, metafile } = await build({
  entryPoints: { app: "src/main.tsx", style: "src/styles/index.css" },
  outdir: STATIC,
  // The server puts a digest of all files into their URLs, so their names can stay.
  chunkNames: "[name]",
  bundle: true,
  splitting: true,
  format: "esm",
  target: ["chrome123", "firefox124", "safari17.5"],
  minify: true,
  legalComments: "none",
  metafile: true,
  write: false,
});

/** The licences of the libraries that are in the bundle. */
function licences(): string {
  const folders = Object.keys(metafile.inputs).flatMap(
    (path) => path.match(/^node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? [],
  );
  const texts = [...new Set(folders)].sort().map((folder) => {
    const { name, version } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
    const file = readdirSync(folder).find((one) => /^licen[cs]e/i.test(one));
    if (!file) throw new Error(`${name} has no licence file`);
    return `== ${name} ${version}\n\n${readFileSync(join(folder, file), "utf8").trim()}\n`;
  });
  return texts.join("\n");
}

function readFolder(folder: string): [string, string][] {
  return readdirSync(folder).map((name) => [name, readFileSync(join(folder, name), "utf8")]);
}

const wanted = new Map([
  ...readFolder("public"),
  ...outputFiles.map((file): [string, string] => [basename(file.path), file.text]),
  ["licenses.txt", licences()],
]);

if (process.argv.includes("--check")) {
  const found = new Map(readFolder(STATIC));
  const names = new Set([...wanted.keys(), ...found.keys()]);
  const stale = [...names].filter((name) => wanted.get(name) !== found.get(name));
  if (stale.length) {
    console.error(`stale in static/: ${stale.join(", ")}; run \`npm run build\` and commit them`);
    process.exit(1);
  }
} else {
  rmSync(STATIC, { recursive: true, force: true });
  mkdirSync(STATIC);
  for (const [name, text] of wanted) writeFileSync(join(STATIC, name), text);
}
