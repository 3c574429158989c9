// The key tree: nested lists that load one page of one folder at a time.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Child, call, type Replies } from "../api";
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
  /** The last key that was selected outside the tree. The tree opens its folders and loads its page. */
  linked: Bytes;
  onChoose: (key: Bytes) => void;
  onSelectedShown: (entry: HTMLElement) => void;
}

/** Folders at this depth list their keys flat, because each level costs a request and some width. */
const DEPTH_MAX = 10;

interface PageProps {
  tree: Tree;
  prefix: Bytes;
  depth?: number;
  from?: Bytes;
  nested?: boolean;
  /** Whether the page replaces the button "More", which had the focus. */
  takesFocus?: boolean;
  /** Stands for the keys before `from`, given their number. Without it, the page continues the previous one. */
  skipped?: (keys: number) => ComponentChildren;
}

/** One page of a folder, and the pages after it. */
export function Folder({ tree, prefix, depth = 0, from = "", nested, takesFocus, skipped }: PageProps) {
  const separator = depth < DEPTH_MAX ? tree.separator : "";
  const query = { prefix: btoa(prefix), separator: btoa(separator), from: btoa(from) };
  // A link can name a key that is newer than the page.
  const page = usePoll(JSON.stringify([query, tree.generation, tree.linked]), 0, () => call("keys", query));
  const [showsMore, setShowsMore] = useState(false);
  const list = useRef<HTMLUListElement>(null);
  useLayoutEffect(() => {
    // The user may have moved on while the page was loading, and a refresh loads it again.
    if (takesFocus && document.activeElement === document.body)
      list.current?.querySelector<HTMLElement>(".entry")?.focus();
  }, [takesFocus, page.data]);

  function laterPages({ next, total, remaining }: Replies["keys"]) {
    if (!next) return null;
    const folder = { tree, prefix, depth, nested: true };
    if (showsMore) return <Folder key="next" {...folder} from={atob(next)} takesFocus />;
    const more = (keys: number) =>
      keys > 0 && (
        <button type="button" class="entry" onClick={() => setShowsMore(true)}>
          {t("more")}…<small>{count(keys)}</small>
        </button>
      );
    // A linked key can be any number of pages away, so the list jumps there and leaves a gap.
    const linked = childContaining(tree.linked, prefix, separator);
    if (linked < atob(next)) return more(remaining);
    return <Folder key={`at ${linked}`} {...folder} from={linked} skipped={(keys) => more(keys - total + remaining)} />;
  }

  return (
    <Loaded from={page} nested={nested}>
      {(listing) => {
        const { children, total, remaining } = listing;
        const listed = children.reduce((sum, child) => sum + (child.count ?? 1), 0);
        return (
          <>
            {total === 0 && (
              <>
                <p class="muted">{prefix ? t("noKeys", show(prefix)) : t("empty")}</p>
                <Command words={["put --", quote(`${prefix}greeting`), "hello"]} />
              </>
            )}
            {skipped?.(total - remaining - listed)}
            <ul ref={list}>
              {children.map((child) => (
                <Entry
                  key={child.key}
                  {...{ tree, child, depth }}
                  parent={prefix}
                  isOnly={listed === total && !children[1]}
                />
              ))}
            </ul>
            {laterPages(listing)}
          </>
        );
      }}
    </Loaded>
  );
}

/** The entry of the folder `prefix` that is `key` or leads to it. Empty if the key is elsewhere. */
function childContaining(key: Bytes, prefix: Bytes, separator: Bytes): Bytes {
  if (!key.startsWith(prefix)) return "";
  const position = separator ? key.indexOf(separator, prefix.length) : -1;
  return position < 0 ? key : key.slice(0, position + separator.length);
}

interface EntryProps {
  tree: Tree;
  child: Child;
  parent?: Bytes;
  depth?: number;
  isOnly?: boolean;
}

export function Entry({ tree, child, parent = "", depth = 0, isOnly = false }: EntryProps) {
  const key = atob(child.key);
  const isSelected = key === parse(route().params.key ?? "");
  const [, renderAgain] = useState({});
  const anchor = useRef<HTMLAnchorElement>(null);
  useLayoutEffect(() => {
    if (isSelected && anchor.current) tree.onSelectedShown(anchor.current);
  }, [isSelected]);
  const label = show(key.slice(parent.length) || key);
  if (child.modified !== undefined) {
    const href = amend({ key: show(key), revision: undefined, base: undefined, upTo: undefined, all: undefined });
    return (
      <li>
        <a ref={anchor} class="entry" href={href} aria-current={isSelected} onClick={() => tree.onChoose(key)}>
          {label}
          {child.modified > tree.seen && <small class="badge warn">{t("changed")}</small>}
        </a>
      </li>
    );
  }
  // A folder that a link has opened stays open after the next link.
  if (!tree.toggled.has(key) && (isOnly || tree.linked.startsWith(key))) tree.toggled.set(key, true);
  const isOpen = tree.toggled.get(key) ?? false;
  const toggle = () => {
    tree.toggled.set(key, !isOpen);
    renderAgain({});
  };
  return (
    <li>
      <button type="button" class="entry" aria-expanded={isOpen} onClick={toggle}>
        {label}
        <small>{count(child.count)}</small>
      </button>
      {isOpen && <Folder tree={tree} prefix={key} depth={depth + 1} nested />}
    </li>
  );
}
