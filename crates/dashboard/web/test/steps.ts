import assert from "node:assert/strict";
import { COMPLETENESS_STEPS } from "./completeness";
import type { Steps } from "./session";

const MARKUP = "<img src=x onerror=alert(1)>";
const field = (number: number, bytes: string) => String.fromCharCode((number << 3) | 2, bytes.length) + bytes;

export const STEPS: Steps = {
  ...COMPLETENESS_STEPS,
  async use(session, base) {
    await session.page.goto("about:blank");
    session.origin = new URL(base).origin;
    session.base = base;
  },
  logInAsRoot: (session, view) => session.logIn("root", view),
  width: ({ page }, width) => page.setViewportSize({ width: Number(width), height: 800 }),
  open: (session, view) => session.open(view),
  text: (session, pattern) => session.see(new RegExp(pattern)),
  press: ({ page }, key) => page.keyboard.press(key),
  audit: (session, name) => session.audit(name),
  sentence: ({ page }, pattern) => page.locator(".sentence", { hasText: new RegExp(pattern) }).waitFor(),

  async fill(session) {
    for (const replicas of [2, 3, 5]) {
      await session.put(
        "/config/checkout",
        JSON.stringify({ image: `checkout:1.${replicas}`, region: "eu-west", replicas, tls: true }),
      );
    }
    for (const key of ["config/payments", "config/search", "services/api/1", "services/api/2", "secret/key"])
      await session.put(`/${key}`, "on");
    await session.put(
      "/registry/pods/web",
      `k8s\0${field(1, field(1, "v1") + field(2, "Pod"))}${field(2, field(1, field(1, "web") + field(3, "shop")))}`,
    );
    for (const worker of [3n, 1n, 2n]) {
      const id = 0x694d77aa9e38260fn + worker;
      await session.v3("lease/grant", { ID: `${id}`, TTL: 3600 });
      await session.put(`/locks/scheduler/${id.toString(16)}`, `worker-${worker}`, `${id}`);
    }
  },

  async keys(session) {
    const { page } = session;
    await session.open("overview");
    await page.keyboard.type("gk");
    await page.getByRole("button", { name: "config/" }).press("ArrowRight");
    await session.see("checkout");
    await page.keyboard.press("ArrowDown");
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "3 → 4" }).press("Enter");
    await session.see(/^-\s+"replicas": 3/);
    await session.audit("keys");
    await session.v3("kv/compaction", { revision: 6 });
    await session.open("keys?key=/config/checkout&revision=2");
    await session.see("has been compacted");
    await session.open("keys?key=/registry/pods/web&substring=api");
    await session.see("namespace: shop");
    await session.see("Searched 10 of 10 keys, found 2.");
    await session.audit("kubernetes");
  },

  async markup(session) {
    await session.put(`/x/${MARKUP}\0\xff\xe2\x80\xae`, `value ${MARKUP}`);
    await session.open("keys?prefix=/x/");
    await session.page.getByText(`${MARKUP}\\x00\\xff\\xe2\\x80\\xae`).click();
    await session.see(`value ${MARKUP}`);
    assert.equal(await session.page.locator("main img").count(), 0);
  },

  async watch(session) {
    await session.open("watch?prefix=/jobs/");
    await session.see("Nothing changed since");
    await session.putAll(
      Array.from({ length: 12 }, (_, job) => `/jobs/${job}`),
      "queued",
    );
    await session.v3("kv/deleterange", { key: btoa("/jobs/7") });
    await session.see("Events: 13.");
    await session.see("- queued");
    await session.audit("watch");
  },

  async pages(session) {
    const expected = {
      members: "✓ reaches",
      leases: "694d77aa9e382610",
      space: "/jobs/",
      users: "Authentication is off",
      configuration: "--election-timeout",
      locks: "Waiter 2 of 2",
    };
    for (const [view, text] of Object.entries(expected)) {
      await session.open(view);
      await session.see(text);
      await session.audit(view);
    }
    assert.match(await session.page.locator("tbody tr").first().innerText(), /Holder.*worker-3/s);
  },

  async configuration(session) {
    await session.open("configuration");
    // The page asks once, and a busy member may not answer in time.
    do {
      await session.page.reload();
      await session.see("--election-timeout");
    } while (await session.page.getByText("No report from").count());
    const cards = session.page.locator("main .card");
    assert.deepEqual(await cards.first().locator("td:first-child").allInnerTexts(), ["--max-txn-ops"]);
    assert.match(await cards.last().innerText(), /--data-dir/);
  },

  async top(session) {
    let isDone = false;
    const load = (async () => {
      for (let request = 0; !isDone; request++)
        await session.v3("kv/range", { key: btoa(request % 2 ? "/services/api/1" : `/rare/${request}/key`) });
    })();
    await session.open("top");
    await session.see("127.0.0.1");
    await session.page.getByRole("link", { name: "Prefix" }).click();
    await session.see(/^\/services\/api\/$/);
    await session.see("All others");
    await session.audit("top");
    await session.page.setViewportSize({ width: 380, height: 700 });
    await session.checkLayout("top-narrow");
    await session.page.setViewportSize({ width: 1440, height: 900 });
    isDone = true;
    await load;
  },

  async noLatency({ page }, name) {
    const rows = page.locator(".legend tr", { hasText: name });
    await rows.locator('[data-label="Now"]', { hasNotText: "–" }).first().waitFor({ state: "detached" });
  },

  async otherSite(session) {
    const { members } = await (await session.post("dashboard/api/overview", {})).json();
    const other = await session.page.context().newPage();
    await other.goto(`${members.find((it: { name: string }) => it.name === "n1").clientUrls[0]}/version`);
    const url = `${session.origin}/dashboard/`;
    await assert.rejects(
      other.evaluate(
        (url) => fetch(`${url}api/keys`, { method: "POST", body: "{}", headers: { "X-Kvorum-Dashboard": "1" } }),
        url,
      ),
    );
    await other.evaluate(
      (src) =>
        new Promise((onload) => document.body.append(Object.assign(document.createElement("iframe"), { src, onload }))),
      url,
    );
    assert.equal(await other.frameLocator("iframe").locator(".brand").count(), 0);
    await other.close();
  },

  async appearance(session) {
    const { page } = session;
    await page.setViewportSize({ width: 1440, height: 900 });
    await session.put("/config/search", "off");
    await session.open("overview");
    await session.see("append (network + disk)");
    await session.audit("overview");
    await page.getByRole("button", { name: "Theme" }).press("Enter");
    await session.audit("overview-dark");
    await page.getByRole("button", { name: "中文" }).press("Enter");
    await page.setViewportSize({ width: 360, height: 800 });
    await session.see("领导者延迟");
    await session.audit("overview-narrow-chinese");
    await page.getByRole("button", { name: "English" }).press("Enter");
    const content = await page.locator(".findings").boundingBox();
    assert(content && content.y < 800 / 6, `on a phone, the content starts at ${content?.y}`);
    await page.getByLabel("Page").selectOption("space");
    await session.see("Largest folders");
    await session.audit("space-narrow");
  },

  async permissions(session) {
    const { page } = session;
    for (const name of ["root", "ann"]) {
      await session.v3("auth/user/add", { name, password: "pass" });
      await session.v3("auth/role/add", { name });
      await session.v3("auth/user/grant", { user: name, role: name });
    }
    for (const [folder, permType] of [
      ["/config", "READ"],
      ["/secret", "WRITE"],
    ]) {
      await session.v3("auth/role/grant", {
        name: "ann",
        perm: { permType, key: btoa(`${folder}/`), range_end: btoa(`${folder}0`) },
      });
    }
    await session.v3("auth/enable", {});
    await session.logIn("ann", "keys");
    await session.see("payments");
    assert.doesNotMatch(await page.locator(".tree").innerText(), /secret|jobs/);
    const token = await page.evaluate<string>("sessionStorage['kvorum-token']");
    const secret = { key: btoa("/secret/key"), prefix: btoa("/secret/") };
    for (const name of [
      "keys",
      "search",
      "value",
      "history",
      "watch",
      "leases",
      "users",
      "slow",
      "top",
      "configuration",
    ]) {
      assert.equal((await session.post(`dashboard/api/${name}`, secret)).status, 401, name);
      assert.equal((await session.post(`dashboard/api/${name}`, secret, token)).status, 403, name);
    }
    const asAnn = async (name: string, query = {}) =>
      (await session.post(`dashboard/api/${name}`, query, token)).json();
    assert.deepEqual((await asAnn("locks")).locks, []);
    assert.equal((await asAnn("watch", { revision: 7 })).count, 1);
    assert.doesNotMatch(await (await session.post("dashboard/api/overview", {})).text(), /"n\d"|http/);
  },

  async users(session) {
    const { page } = session;
    const token = await page.evaluate<string>("sessionStorage['kvorum-token']");
    await page.getByRole("button", { name: "Log out" }).click();
    await page.getByRole("button", { name: "Log out" }).waitFor({ state: "detached" });
    assert.equal((await session.post("dashboard/api/locks", {}, token)).status, 401);
    await session.logIn("root", "users");
    await session.see("/config/…");
    await session.audit("users-narrow");
    await page.getByRole("button", { name: "Log out" }).click();
  },
};
