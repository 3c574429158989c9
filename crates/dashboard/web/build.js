// Builds dist/, which the server embeds. With --check, fails if dist/ is out of date instead.
import assert from "node:assert";
import { readFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const GZIPPED_BYTES_MAX = 60_000;

const { outputFiles } = await build({
  entryPoints: ["src/app.tsx", "src/app.css", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  banner: { js: `/*! Includes Preact.\n${readFileSync("node_modules/preact/LICENSE", "utf8")}*/` },
  outdir: "dist",
  bundle: true,
  minify: true,
  charset: "utf8",
  target: "es2022",
  write: false,
});
let gzipped = 0;
for (const { path, contents } of outputFiles) {
  gzipped += gzipSync(contents).length;
  if (process.argv.includes("--check"))
    assert(readFileSync(path).equals(contents), `${path} is out of date: npm run build`);
  else await writeFile(path, contents);
}
console.log(`dist: ${gzipped} bytes gzipped`);
assert(gzipped < GZIPPED_BYTES_MAX, `the limit is ${GZIPPED_BYTES_MAX} bytes`);
