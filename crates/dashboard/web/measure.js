// Measures what the dashboard costs: node measure.js FOLDER_WITH_ETCD_AND_BENCH [KEYS] [SECONDS_PER_LOAD]
import assert from "node:assert";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const [binaries = "target/release", keys = "10000000", seconds = "5"] = process.argv.slice(2);
const BATCH = 10_000;

async function freeUrl() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  server.close();
  return `http://127.0.0.1:${port}`;
}

/** @param {string} mode */
async function start(mode) {
  const [url, folder] = [await freeUrl(), mkdtempSync(`${tmpdir()}/kvorum-`)];
  const flags = [
    `--data-dir=${folder}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    `--listen-peer-urls=${await freeUrl()}`,
    `--max-txn-ops=${BATCH}`,
    "--quota-backend-bytes=8000000000",
    `--kvorum-dashboard=${mode}`,
  ];
  const child = spawn(`${binaries}/etcd`, flags, { stdio: "ignore" });
  process.on("exit", () => {
    child.kill("SIGKILL");
    rmSync(folder, { recursive: true, maxRetries: 5 });
  });
  while (!(await fetch(`${url}/readyz`).catch(() => null))?.ok) {
    assert(child.exitCode === null, "etcd has exited");
    await sleep(100);
  }
  const tasks = `/proc/${child.pid}/task`;
  const nanoseconds = () =>
    readdirSync(tasks).reduce(
      (sum, id) => sum + Number.parseInt(readFileSync(`${tasks}/${id}/schedstat`, "utf8"), 10),
      0,
    );
  async function cpu() {
    const [before, milliseconds] = [nanoseconds(), 3000 * Number(seconds)];
    await sleep(milliseconds);
    return `${((nanoseconds() - before) / milliseconds / 1e4).toFixed(3)} % of a core`;
  }
  /** @param {string} path @param {object} body */
  async function post(path, body) {
    const started = performance.now();
    const response = await fetch(`${url}/${path}`, {
      method: "POST",
      headers: { "X-Kvorum-Dashboard": "1" },
      body: JSON.stringify(body),
    });
    assert(response.ok, await response.text());
    return performance.now() - started;
  }
  return { url, cpu, post };
}

const [idle, open] = [await start("local"), await start("local")];
await sleep(2000);
const polls = [
  setInterval(() => open.post("dashboard/api/overview", {}), 1000),
  setInterval(() => open.post("dashboard/api/latency", { seconds: 300 }), 5000),
];
console.log("no page open: %s; overview open: %s", ...(await Promise.all([idle.cpu(), open.cpu()])));
polls.forEach(clearInterval);

for (let batch = 0; batch < Number(keys) / BATCH; batch++) {
  const prefix = batch % 2 ? `/flat/${batch}-` : `/tree/${batch}/`;
  await open.post("v3/kv/txn", {
    success: Array.from({ length: BATCH }, (_, index) => ({
      request_put: { key: Buffer.from(prefix + (BATCH + index)).toString("base64") },
    })),
  });
}
const folders = ["", "/", "/flat/", "/tree/", "/tree/0/"];
const times = [0];
async function browse() {
  times.push(
    await open.post("dashboard/api/keys", {
      prefix: btoa(folders[times.length % folders.length] ?? ""),
      separator: btoa("/"),
    }),
  );
  await open.post("dashboard/api/overview", {});
}
for (const isBrowsing of [false, true, false, true, false, true]) {
  const timer = isBrowsing ? setInterval(browse, 500) : undefined;
  const { stdout } = await promisify(execFile)(`${binaries}/bench`, [
    "put",
    `--endpoints=${open.url}`,
    "--rate=5000",
    `--seconds=${seconds}`,
  ]);
  clearInterval(timer);
  console.log(isBrowsing ? "while browsing:" : "no page open:", stdout.trim());
}
console.log(`slowest folder with ${keys} keys: ${Math.max(...times).toFixed(1)} ms`);
process.exit();
