// State outside of components: the address, preferences and the token. Any change renders the whole app again.

const changes = new EventTarget();

export function onChange(listener: () => void) {
  changes.addEventListener("change", listener);
  addEventListener("hashchange", listener);
}

function stored(storage: Storage, name: string, fallback = () => "") {
  return {
    get: () => storage.getItem(`kvorum-${name}`) ?? fallback(),
    set(value: string) {
      storage.setItem(`kvorum-${name}`, value);
      changes.dispatchEvent(new Event("change"));
    },
  };
}

export const language = stored(localStorage, "language", () =>
  navigator.language.startsWith("zh") ? "zh-Hans" : "en",
);
export const theme = stored(localStorage, "theme");
export const shortcutsOff = stored(localStorage, "shortcuts-off");
/** Not a cookie: cookies ignore ports, and members share hosts. */
export const token = stored(sessionStorage, "token");
export const paused = stored(sessionStorage, "paused");

/** Whether `etcdctl dashboard` serves the page. It chooses the user and the member. */
export const isRelayed = /^\/[0-9a-f]{32}\//.test(location.pathname);

export const toggle = (flag: typeof paused) => flag.set(flag.get() ? "" : "1");

type Params = Record<string, string | number | undefined>;

/** Every view is an address behind `#`, so key names reach no server log. */
export function route(): { page: string; params: Record<string, string> } {
  const [page, ...query] = location.hash.slice(2).split("?");
  return { page: page || "overview", params: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

export function link(page: string, params: Params = {}): string {
  const pairs = Object.entries(params).flatMap(([name, value]) => (value === undefined ? [] : [[name, `${value}`]]));
  return `#/${page}${pairs.length ? "?" : ""}${new URLSearchParams(pairs)}`;
}

/** The current view with some parameters changed. */
export const amend = (params: Params) => link(route().page, { ...route().params, ...params });
