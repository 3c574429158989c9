// The key tree: nested lists that load one page of one folder at a time.
import { useState } from "preact/hooks";
import { type Child, call } from "../api";
import { type Bytes, parse, quote, show } from "../bytes";
import { count } from "../format";
import { usePoll } from "../poll";
import { amend, route } from "../state";
import { t } from "../texts";
import { Command, Loaded } from "../widgets";

export interface Tree {
  separator: Bytes;
  /** Counts refreshes. */
  generation: number;
  /** Keys modified after this revision are marked. */
  seen: number;
  /** Folders that the user has opened or closed. */
  toggled: Map<Bytes, boolean>;
}

export function Folder({
  tree,
  prefix,
  from = "",
  nested,
}: {
  tree: Tree;
  prefix: Bytes;
  from?: Bytes;
  nested?: boolean;
}) {
  const query = { prefix: btoa(prefix), separator: btoa(tree.separator), from: btoa(from) };
  const page = usePoll(JSON.stringify([query, tree.generation]), 0, () => call("keys", query));
  const [showsMore, setShowsMore] = useState(false);
  return (
    <Loaded from={page} nested={nested}>
      {({ children, next, remaining }) => (
        <>
          {children.length === 0 && (
            <>
              <p class="muted">{prefix ? t("noKeys", show(prefix)) : t("empty")}</p>
              <Command words={["put --", quote(`${prefix}greeting`), "hello"]} />
            </>
          )}
          <ul>
            {children.map((child) => (
              <Entry key={child.key} tree={tree} child={child} parent={prefix} isOnly={children.length === 1} />
            ))}
          </ul>
          {next && showsMore && <Folder tree={tree} prefix={prefix} from={atob(next)} nested />}
          {next && !showsMore && (
            <button type="button" class="entry" onClick={() => setShowsMore(true)}>
              {t("more")}…<small>{count(remaining)}</small>
            </button>
          )}
        </>
      )}
    </Loaded>
  );
}

/** Folders open by themselves only this far into a key, because each one costs a request. */
const AUTO_OPEN_BYTES_MAX = 128;

export function Entry({
  tree,
  child,
  parent = "",
  isOnly = false,
}: {
  tree: Tree;
  child: Child;
  parent?: Bytes;
  isOnly?: boolean;
}) {
  const [key, selected] = [atob(child.key), parse(route().params.key ?? "")];
  const [isOpen, setOpen] = useState(
    tree.toggled.get(key) ?? (key.length < AUTO_OPEN_BYTES_MAX && (isOnly || selected.startsWith(key))),
  );
  const label = show(key.slice(parent.length) || key);
  if (child.modified !== undefined) {
    const href = amend({ key: show(key), revision: undefined, base: undefined, upTo: undefined });
    return (
      <li>
        <a class="entry" href={href} aria-current={key === selected}>
          {label}
          {child.modified > tree.seen && <small class="badge warn">{t("changed")}</small>}
        </a>
      </li>
    );
  }
  const toggle = () => {
    tree.toggled.set(key, !isOpen);
    setOpen(!isOpen);
  };
  return (
    <li>
      <button type="button" class="entry" aria-expanded={isOpen} onClick={toggle}>
        {label}
        <small>{count(child.count)}</small>
      </button>
      {isOpen && <Folder tree={tree} prefix={key} nested />}
    </li>
  );
}

/** Handles the arrow keys while an entry has the focus. */
export function moveInTree(event: KeyboardEvent) {
  const entries = [...document.querySelectorAll<HTMLElement>(".entry")];
  const index = entries.indexOf(event.target as HTMLElement);
  const entry = entries[index];
  if (!entry || !event.key.startsWith("Arrow")) return;
  event.preventDefault();
  if (entry.ariaExpanded && event.key === (entry.ariaExpanded === "true" ? "ArrowLeft" : "ArrowRight")) entry.click();
  else if (event.key === "ArrowLeft") entry.closest(".stack")?.closest("li")?.querySelector("button")?.focus();
  else entries[index + (event.key === "ArrowUp" ? -1 : 1)]?.focus();
}
