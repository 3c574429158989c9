import { PAGES } from "./pages";
import { moveInTree } from "./pages/tree-focus";
import { link, paused, shortcutsOff, toggle } from "./state";
import { type Text, t } from "./texts";

let previousKey = "";

export const openHelp = () => document.querySelector("dialog")?.showModal();

function focusSearch() {
  const input = document.querySelector<HTMLElement>("main input");
  if (input) input.focus();
  else location.hash = link("keys");
}

export function onKeyDown(event: KeyboardEvent) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target instanceof HTMLInputElement) return;
  moveInTree(event);
  if (shortcutsOff.get()) return;
  const page = previousKey === "g" && PAGES.find(({ letter }) => letter === event.key);
  previousKey = event.key;
  if (page) location.hash = link(page.name);
  else if (event.key === "/") focusSearch();
  else if (event.key === "p") toggle(paused);
  else if (event.key === "?") openHelp();
  else return;
  event.preventDefault();
}

export function Help() {
  const rows: [string, Text][] = [
    ["/", "search"],
    ["← ↑ ↓ → Home End", "tree"],
    ["p", "pause"],
    ["?", "shortcuts"],
  ];
  for (const { letter, name } of PAGES) rows.push([`g ${letter}`, name]);
  return (
    <dialog class="card" aria-label={t("shortcuts")}>
      <div class="stack">
        <h2>{t("shortcuts")}</h2>
        <ul>
          {rows.map(([keys, name]) => (
            <li class="row spread">
              {t(name)}
              <kbd>{keys}</kbd>
            </li>
          ))}
        </ul>
        <label class="row">
          <input type="checkbox" checked={!shortcutsOff.get()} onChange={() => toggle(shortcutsOff)} />
          {t("singleKeys")}
        </label>
        <button type="button" onClick={(event) => event.currentTarget.closest("dialog")?.close()}>
          {t("close")}
        </button>
      </div>
    </dialog>
  );
}
