// The entry point, and the frame around all pages.
import { render } from "preact";
import { type Cluster, call, logOut } from "./api";
import { visible } from "./bytes";
import { LocalName, memberOf, nameOf, type PageProps } from "./cluster";
import { Login } from "./login";
import { PAGES } from "./pages";
import { now, type Polled, usePoll } from "./poll";
import { Help, onKeyDown, openHelp } from "./shortcuts";
import { isRelayed, language, link, onChange, paused, route, theme, toggle, token } from "./state";
import { t } from "./texts";
import { Loaded } from "./widgets";

const currentPage = () => PAGES.find(({ name }) => name === route().page) ?? PAGES[0];

let firstRelease: string | null | undefined;

async function loadCluster() {
  const cluster = await call("overview");
  // The page fits the calls of its own release. After an upgrade or a change of member, it needs that member's files.
  const release = memberOf(cluster, cluster.local)?.versions?.kvorum;
  firstRelease ??= release;
  if (release && release !== firstRelease) location.reload();
  cluster.members.sort((a, b) => (a.name || a.id).localeCompare(b.name || b.id, "en", { numeric: true }));
  return cluster;
}

/** Switching back to the system's theme follows the system again. */
function switchTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  theme.set(theme.get() === opposite ? "" : opposite);
}

/** The last overview, without what the serving member has said about itself if it has stopped answering. */
function pageProps(cluster: Cluster, { error, isOverdue, loadedAt }: Polled<Cluster>): PageProps {
  if (!error && !isOverdue) return { cluster, outdated: paused.get() ? { loadedAt, reason: "paused" } : undefined };
  const reason = error ? (error.lost ?? "badAnswer") : "timedOut";
  const failure = { reason, age: now() - loadedAt, isConfirmed: true } as const;
  const members = cluster.members.map((it) => (it.id === cluster.local ? { ...it, live: null, failure } : it));
  const health = { ...cluster.health, [cluster.local]: "down" as const };
  return { cluster: { ...cluster, members, health }, outdated: { loadedAt, reason: "silent" } };
}

function App() {
  const polled = usePoll("overview", 1, loadCluster);
  const [cluster, page] = [polled.data, currentPage()];
  const local = cluster ? nameOf(cluster, cluster.local) : location.host;
  const needsLogin = cluster?.authEnabled && !cluster.user && !isRelayed;
  return (
    <LocalName.Provider value={local}>
      <header>
        <button type="button" class="skip" onClick={() => document.querySelector("main")?.focus()}>
          {t("skip")}
        </button>
        <p class="brand row">
          <img src="icon.svg" alt="" width="28" height="28" />
          Kvorum
        </p>
        <nav>
          {PAGES.map(({ name }) => (
            <a href={link(name)} aria-current={name === page.name}>
              {t(name)}
            </a>
          ))}
        </nav>
        <select
          aria-label={t("page")}
          value={page.name}
          onChange={(event) => location.assign(link(event.currentTarget.value))}
        >
          {PAGES.map(({ name }) => (
            <option value={name}>{t(name)}</option>
          ))}
        </select>
        <small>{t("servedBy", local)}</small>
      </header>
      <main class="stack" tabIndex={-1}>
        <div class="row spread">
          <h1>{t(page.name)}</h1>
          <div class="row toolbar">
            {needsLogin && page.isPublic && <a href={link("keys")}>{t("logIn")}</a>}
            {token.get() && (
              <button type="button" onClick={logOut}>
                {t("logOut", visible(cluster?.user ?? ""))}
              </button>
            )}
            <button type="button" onClick={() => toggle(paused)}>
              {t(paused.get() ? "resume" : "pause")}
            </button>
            <button type="button" onClick={switchTheme}>
              {t("theme")}
            </button>
            <button type="button" onClick={() => language.set(language.get() === "en" ? "zh-Hans" : "en")}>
              {t("otherLanguage")}
            </button>
            <button type="button" class="wide" onClick={openHelp}>
              {t("shortcuts")}
            </button>
          </div>
        </div>
        {(polled.error || polled.isOverdue) && cluster && !isRelayed && <OtherMembers cluster={cluster} />}
        <Loaded from={polled}>
          {(data) => (needsLogin && !page.isPublic ? <Login /> : <page.View {...pageProps(data, polled)} />)}
        </Loaded>
      </main>
      <Help />
    </LocalName.Provider>
  );
}

function OtherMembers({ cluster }: PageProps) {
  const links = cluster.members.flatMap(({ id, clientUrls }) => {
    const url = clientUrls?.find((it) => /^https?:\/\//.test(it));
    return url && id !== cluster.local ? [<a href={`${url}/dashboard/${location.hash}`}>{nameOf(cluster, id)}</a>] : [];
  });
  return links.length ? (
    <p class="notice row">
      {t("tryOthers")}
      {links}
    </p>
  ) : null;
}

function draw() {
  document.documentElement.lang = language.get();
  document.documentElement.dataset.theme = theme.get();
  document.title = `${t(currentPage().name)} · Kvorum`;
  // The key discards everything that the previous user has loaded.
  render(<App key={token.get()} />, document.body);
}

onChange(draw);
addEventListener("keydown", onKeyDown);
draw();
