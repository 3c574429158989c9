// Runs the steps that crates/e2e/tests/process/dashboard sends, one `[name, argument]` per line.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { type Browser, type BrowserContextOptions, chromium } from "playwright-core";
import { Session } from "./session";
import { STEPS } from "./steps";

async function newSession(browser: Browser, options: BrowserContextOptions = {}) {
  const context = await browser.newContext({ locale: "en-US", viewport: { width: 1440, height: 900 }, ...options });
  // The test has the time limit, in machine time.
  context.setDefaultTimeout(0);
  return new Session(await context.newPage());
}

async function main() {
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-gpu"];
  const browser = await chromium.launch({ executablePath: process.argv[2], args });
  try {
    let session = await newSession(browser);
    for await (const line of createInterface(process.stdin)) {
      const [name, argument] = JSON.parse(line);
      const useCertificate = async () => {
        await session.page.context().close();
        session = await newSession(browser, { clientCertificates: [JSON.parse(argument)], ignoreHTTPSErrors: true });
      };
      const [step, started] = [name === "certificate" ? useCertificate : STEPS[name], Date.now()];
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
