// The entry point, and the frame around all pages.
import { render } from "preact";
import { call } from "./api";
import { visible } from "./bytes";
import { LocalName, nameOf, type PageProps } from "./cluster";
import { Login } from "./login";
import { PAGES } from "./pages";
import { usePoll } from "./poll";
import { Help, onKeyDown, openHelp } from "./shortcuts";
import { isRelayed, language, link, onChange, paused, route, theme, toggle, token } from "./state";
import { t } from "./texts";
import { Loaded } from "./widgets";

const currentPage = () => PAGES.find(({ name }) => name === route().page) ?? PAGES[0];

async function loadCluster() {
  const cluster = await call("overview");
  cluster.members.sort((a, b) => (a.name || a.id).localeCompare(b.name || b.id, "en", { numeric: true }));
  return cluster;
}

/** Switching back to the system's theme follows the system again. */
function switchTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  theme.set(theme.get() === opposite ? "" : opposite);
}

function App() {
  const polled = usePoll("overview", 1, loadCluster);
  const [cluster, page] = [polled.data, currentPage()];
  const local = cluster ? nameOf(cluster, cluster.local) : location.host;
  const needsLogin = cluster?.authEnabled && !cluster.user && !isRelayed;
  return (
    <LocalName.Provider value={local}>
      <header>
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
      <main class="stack">
        <div class="row spread">
          <h1>{t(page.name)}</h1>
          <div class="row toolbar">
            {needsLogin && page.isPublic && <a href={link("keys")}>{t("logIn")}</a>}
            {token.get() && (
              <button type="button" onClick={() => token.set("")}>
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
        {polled.error && cluster && !isRelayed && <OtherMembers cluster={cluster} />}
        <Loaded from={polled}>
          {(data) => (needsLogin && !page.isPublic ? <Login /> : <page.View cluster={data} />)}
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
