// Steps that check that each page shows everything, or says what is missing.
import assert from "node:assert/strict";
import type { Route } from "playwright-core";
import type { Session, Steps } from "./session";

const numbered = (prefix: string, length: number) =>
  Array.from({ length }, (_, index) => prefix + `${index}`.padStart(3, "0"));

/** Runs `change` while the page does not poll, so that the next poll finds all of it. */
async function whilePaused({ page }: Session, change: () => Promise<unknown>) {
  // The page pauses while a poll is held, and so cannot have started another one.
  const poll = await new Promise<Route>((resolve) => page.route(/api\/watch$/, resolve, { times: 1 }));
  await page.getByRole("button", { name: "Pause" }).click();
  await poll.continue();
  await poll.request().response();
  await change();
  await page.getByRole("button", { name: "Resume" }).click();
}

export const COMPLETENESS_STEPS: Steps = {
  async watchBursts(session) {
    const { page } = session;
    const shown = async () => (await page.locator(".event .key").allInnerTexts()).reverse();
    const [keys, longKeys] = [numbered("/burst/", 60), numbered(`/burst/${"long".repeat(25_000)}`, 12)];
    await session.open("watch?prefix=/burst/");
    await session.see("Nothing changed since");
    await session.putAll(keys);
    await session.see("Events: 60.");
    assert.deepEqual(await shown(), keys);
    await session.v3("kv/deleterange", { key: btoa("/burst/"), range_end: btoa("/burst0") });
    await session.see("Older events, not shown: 20.");
    await session.see(/^etcdctl watch --rev \d+ --prefix \/burst\/$/);
    assert.deepEqual(await shown(), [...keys.slice(20), ...keys]);

    let [first, last] = [0, 0];
    await whilePaused(session, async () => {
      first = await session.put("/burst/lost", "1");
      last = await session.put("/burst/kept", "1");
      await session.v3("kv/compaction", { revision: await session.put("/burst/kept", "2") });
      await session.putAll(numbered("/burst/paused/", 70));
    });
    await session.see(`Revisions ${first} to ${last} have been compacted`);
    await session.see("The previous value has been compacted.");
    assert.deepEqual(await shown(), [...keys.slice(32), "/burst/kept", ...numbered("/burst/paused/", 70)]);
    assert.match(await page.locator(".event + .notice.warn + .event").innerText(), /DELETE\s+\/burst\/059/);

    // A reply ends after 1 MiB of keys. The rows that it lacks must not be bridged.
    await session.putAll(longKeys);
    await session.see("Shown: the newest 11.");
    await session.see(`Revisions ${first} to ${last} have been compacted`);
    await session.open("members");
    const { header } = await session.v3("kv/deleterange", { key: btoa("/burst/"), range_end: btoa("/burst0") });
    await session.v3("kv/compaction", { revision: Number(header.revision) });
  },

  async longValues(session) {
    const { page } = session;
    const changed = () => page.locator(".diff :is(del, ins)").allInnerTexts();
    await session.open("watch?prefix=/long/");
    await session.see("Nothing changed since");
    for (const end of ["old", "new"]) await session.put("/long/line", `${"x".repeat(70_000)}${end}`);
    await page.locator(".notice", { hasText: "The beginning is the same" }).getByText("Show all").click();
    await session.see("Changes from revision");
    const start = `[69,900 unchanged characters]${"x".repeat(100)}`;
    assert.deepEqual(await changed(), [`- ${start}old`, `+ ${start}new`]);
    await session.open("keys?key=/long/line");
    await page.locator(".notice", { hasText: "Only the first 64 KiB" }).getByText("Show all").click();
    await page.locator("pre", { hasText: "xnew" }).waitFor();

    const compare = async (before: string, after: string) => {
      const base = await session.put("/long/text", before);
      await session.open(`keys?key=/long/text&base=${base}&revision=${await session.put("/long/text", after)}`);
    };
    const lines = numbered("a line of text ", 4000).join("\n");
    await compare(`first\n${lines}\nold`, `First\n${lines}\nnew`);
    await session.see("[3,990 unchanged lines]");
    assert.deepEqual(await changed(), ["- first", "+ First", "- old", "+ new"]);
    await session.checkLayout("long-diff");
    await compare('{"a":1}', '{ "a": 1 }');
    await session.see("Only the encoding or the white space differs.");
    const secret = (password: string) => JSON.stringify({ apiVersion: "v1", kind: "Secret", data: { password } });
    await compare(secret("b2xk"), secret("bmV3"));
    await session.see("No shown field differs.");
  },

  async spaceTotal(session) {
    await session.put("loose", "x".repeat(300_000));
    await session.put("/loose", "x".repeat(200_000));
    await session.putAll(numbered("/small", 12).map((folder) => `${folder}/key`));
    const { count } = await session.v3("kv/range", { key: btoa("\0"), range_end: btoa("\0"), count_only: true });
    await session.open("space");
    await session.see("All others");
    await session.checkLayout("space-total");
    const column = (name: string) => session.page.locator(`td[data-label="${name}"]`).allInnerTexts();
    const [names, keys] = [await column("Name"), (await column("Keys")).map(Number)];
    assert.deepEqual([names[0], names.includes("/loose"), names.at(-1)], ["loose", true, "Total"]);
    assert.equal(keys.pop(), Number(count));
    assert.equal(
      keys.reduce((sum, it) => sum + it),
      Number(count),
    );
  },

  async longLists(session) {
    const leases = Array.from({ length: 22 }, (_, index) => index + 1);
    await Promise.all(leases.map((ID) => session.v3("lease/grant", { ID, TTL: 3600 })));
    const lockKey = (name: string, lease: number) => ({ key: btoa(`${name}/${lease.toString(16)}`), lease });
    const puts = [
      ...leases.map((lease) => lockKey("/a-queue", lease)),
      ...numbered("/many", 52).map((name, index) => lockKey(name, (index % 21) + 1)),
      ...numbered("/leased/", 11).map((key) => ({ key: btoa(key), lease: 22 })),
    ];
    await session.v3("kv/txn", { success: puts.map((put) => ({ request_put: put })) });
    await session.open("locks");
    await session.see("More locks, not shown: 4.");
    await session.see("More waiters, not shown: 2.");
    await session.see("locks may be missing");
    await session.open("leases");
    await session.see("etcdctl lease timetolive --keys -- 16");
  },

  async linkedKey(session) {
    const { page } = session;
    const keys = numbered("/wide/", 450);
    await session.putAll(keys);
    const deep = `/deep/${"a-long-name-of-a-folder/".repeat(14)}end`;
    await session.open("keys?prefix=/");
    await session.see("wide/");
    await session.put(deep, "newer than the tree");
    for (const key of [deep, "/wide/150", "/wide/440"]) {
      await session.open(`keys?key=${key}`);
      await session.seeOnScreen(page.locator('.entry[aria-current="true"]', { hasText: key.slice(-3) }));
    }
    await page.getByRole("button", { name: "More… 240" }).press("Enter");
    await page.locator(".entry:focus", { hasText: "200" }).waitFor();
    await page.getByRole("button", { name: "More… 40" }).waitFor();

    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "/wide/200" }).waitFor();
    await page.getByRole("button", { name: "Download" }).waitFor();
    await page.keyboard.press("Tab");
    assert.equal(await page.locator(":focus").innerText(), "Download");
    await page.keyboard.press("Shift+Tab");
    assert.match(await page.locator(":focus").innerText(), /^200/);
    await session.open("keys?prefix=/wide/&from=445");
    await page.getByRole("link", { name: "Earlier keys… 445" }).waitFor();
  },

  async phone(session) {
    const { page } = session;
    await page.setViewportSize({ width: 380, height: 700 });
    await session.open("keys?prefix=/wide/");
    await page.getByRole("link", { name: "030" }).click();
    await session.seeOnScreen(page.getByRole("heading", { name: "/wide/030" }));
    await session.seeOnScreen(page.locator("pre"));
    await session.open("keys?key=/wide/440");
    await page.reload();
    await page.getByRole("link", { name: "440" }).waitFor();
    await session.seeOnScreen(page.locator("pre"));
    await session.checkLayout("key-narrow");
    await page.reload();
    await page.getByRole("button", { name: "Skip to the content" }).press("Enter");
    await page.keyboard.press("Tab");
    assert.equal(await page.locator(":focus").innerText(), "Pause");
    // Other steps check the overview, the space and the users at this width.
    for (const view of ["members", "watch?fromRevision=1", "leases", "locks", "slow", "configuration"]) {
      await session.open(view);
      await page.locator(`option[value=${view.split("?")[0]}]:checked`).waitFor({ state: "attached" });
      await session.checkLayout(`${view.split("?")[0]}-narrow`);
    }
  },

  async otherRelease(session) {
    const { page } = session;
    await session.open("members");
    await session.see("✓ reaches");
    const reloaded = page.waitForEvent("load");
    const upgrade = async (route: Route) => {
      const body = await (await session.post("dashboard/api/overview", {})).text();
      await route.fulfill({ body: body.replaceAll('"kvorum":"', '"kvorum":"9') });
    };
    await page.route(/api\/overview$/, upgrade, { times: 1 });
    await reloaded;
  },

  /** Runs as ann, who may read only /config/. */
  async denials(session) {
    const { page } = session;
    await session.see("Only the keys that ann may read are included.");
    const rights = {
      "keys?prefix=/secret/": "read permission on keys under /secret/",
      "keys?key=/secret/key": "read permission on the key /secret/key",
      leases: "read permission on every key that has a lease",
      top: "the role root",
      "watch?prefix=/secret/": "read permission on keys under /secret/",
    };
    for (const [view, right] of Object.entries(rights)) {
      await session.open(view);
      await session.see(`Permission denied. This needs ${right}.`);
      assert.doesNotMatch(await page.locator("main").innerText(), /Trying again/);
    }
    let repeated = 0;
    page.on("request", (request) => request.url().endsWith("/watch") && repeated++);
    await page.getByRole("button", { name: "中文" }).click();
    await session.see("权限不足。此操作需要前缀 /secret/ 下键的读权限。");
    // The overview is polled every second, and a first retry would come after two.
    for (let polls = 0; polls < 3; polls++) await page.waitForResponse(/api\/overview$/);
    assert.equal(repeated, 0);
    await session.open("keys?key=/config/search&revision=2");
    await session.see("该修订版本已被压缩。");
    await page.getByRole("button", { name: "English" }).click();
    await session.open("overview");
    await session.see("need the role root");
  },
};
