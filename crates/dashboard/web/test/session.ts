import assert from "node:assert/strict";
import axe from "axe-core";
import type { Locator, Page } from "playwright-core";

export type Steps = Record<string, (session: Session, argument: string) => unknown>;

/** A page that records script errors, CSP violations and requests to other origins. */
export class Session {
  origin = "";
  /** The origin, followed by the token of `etcdctl dashboard`. */
  base = "";
  readonly violations: string[] = [];

  constructor(readonly page: Page) {
    page.on("pageerror", (error) => this.violations.push(error.message));
    page.on("console", (it) => /Content.Security.Policy|Trusted/.test(it.text()) && this.violations.push(it.text()));
    page.on("request", (it) => new URL(it.url()).origin !== this.origin && this.violations.push(it.url()));
  }

  open(view: string) {
    return this.page.goto(`${this.base}/dashboard/#/${view}`);
  }

  async logIn(name: string, view: string) {
    await this.open(view);
    await this.page.reload();
    await this.page.getByLabel("Name").fill(name);
    await this.page.getByLabel("Password").fill("pass");
    await this.page.keyboard.press("Enter");
  }

  async see(text: string | RegExp) {
    console.log(`waiting for ${text}`);
    await this.page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();
  }

  /** Waits until the element is within the window, and neither covered nor scrolled out of its container. */
  async seeOnScreen(locator: Locator) {
    console.log(`waiting for ${locator} on the screen`);
    const isOnScreen = (element: Element) => {
      const { left, top } = element.getBoundingClientRect();
      return element.contains(document.elementFromPoint(left + 10, top + 10));
    };
    while (!(await locator.evaluate(isOnScreen))) await this.page.evaluate(() => new Promise(requestAnimationFrame));
  }

  /** Checks for overflow. Saves a screenshot if KVORUM_SCREENSHOTS names a folder. */
  async checkLayout(name: string) {
    const { page } = this;
    await page.locator(".loading").first().waitFor({ state: "detached" });
    const folder = process.env.KVORUM_SCREENSHOTS;
    if (folder) await page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });
    assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} overflows`);
  }

  /** Checks the layout and accessibility. */
  async audit(name: string) {
    const { page } = this;
    await this.checkLayout(name);
    if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
    // axe reads the page in several tasks, so it gets a copy that live updates do not change.
    const found = await page.evaluate<axe.Result[]>(`(async () => {
      const live = document.body;
      live.replaceWith(live.cloneNode(true));
      const { violations } = await axe.run({ preload: false, resultTypes: ["violations"] });
      document.body.replaceWith(live);
      return violations;
    })()`);
    const serious = found.filter(({ impact }) => impact === "serious" || impact === "critical");
    this.violations.push(...serious.map((it) => `${name}: ${it.id} ${it.nodes[0]?.html}`));
  }

  post(path: string, body: object, token = "") {
    const headers = { "X-Kvorum-Dashboard": "1", ...(token ? { Authorization: token } : {}) };
    return fetch(`${this.origin}/${path}`, { method: "POST", headers, body: JSON.stringify(body) });
  }

  async v3(path: string, body: object) {
    const response = await this.post(`v3/${path}`, body);
    const text = await response.text();
    assert(response.ok, text);
    return JSON.parse(text);
  }

  /** Returns the revision. */
  async put(key: string, value: string, lease = "0") {
    const { header } = await this.v3("kv/put", { key: btoa(key), value: btoa(value), lease });
    return Number(header.revision);
  }

  /** Uses as few transactions as the default limit allows. */
  async putAll(keys: string[], value = "on") {
    const puts = keys.map((key) => ({ request_put: { key: btoa(key), value: btoa(value) } }));
    while (puts.length > 0) await this.v3("kv/txn", { success: puts.splice(0, 128) });
  }
}
