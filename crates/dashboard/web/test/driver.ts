// Runs the steps that crates/e2e/tests/process/dashboard sends, one `[name, argument]` per line.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";
import { Session } from "./session";
import { STEPS } from "./steps";

async function main() {
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-gpu"];
  const browser = await chromium.launch({ executablePath: process.argv[2], args });
  try {
    const context = await browser.newContext({ locale: "en-US", viewport: { width: 1440, height: 900 } });
    // The test has the time limit, in machine time.
    context.setDefaultTimeout(0);
    const session = new Session(await context.newPage());
    for await (const line of createInterface(process.stdin)) {
      const [name, argument] = JSON.parse(line);
      const [step, started] = [STEPS[name], Date.now()];
      assert(step, `no step ${name}`);
      await step(session, argument);
      assert.deepEqual(session.violations, []);
      console.log(`step passed in ${Date.now() - started} ms`);
    }
  } finally {
    await browser.close();
  }
}

void main();
