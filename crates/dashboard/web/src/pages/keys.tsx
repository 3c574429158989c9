import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { call, type Replies } from "../api";
import { type Bytes, fromWire, parse } from "../bytes";
import { type PageProps, ReadableOnly } from "../cluster";
import { count } from "../format";
import { usePoll } from "../poll";
import { amend, route } from "../state";
import { t } from "../texts";
import { Card, Filter, Loaded } from "../widgets";
import { KeyDetails } from "./key";
import { Entry, Folder, type Tree } from "./tree";
import { scrollTreeTo, useSingleTabStop } from "./tree-focus";

const SEARCH_RESULTS_MAX = 200;

export function Keys({ cluster }: PageProps) {
  const { params } = route();
  const { revision } = cluster.own;
  const [state, setState] = useState({
    generation: 0,
    seen: revision,
    loaded: revision,
    toggled: new Map<Bytes, boolean>(),
  });
  const selected = parse(params.key ?? "");
  const selection = useSelection(selected, state.toggled);
  const refresh = () => {
    Object.assign(selection, { linked: selected, needsScroll: true });
    setState({ ...state, generation: state.generation + 1, seen: state.loaded, loaded: revision });
  };
  const [treeElement, details] = [useSingleTabStop(), useRef<HTMLDivElement>(null)];
  const showDetails = () => revealDetails(treeElement.current, details.current);
  useLayoutEffect(showDetails, [selected, params.revision, params.base, params.all]);
  const onChoose = (key: Bytes) => {
    if (key === selected) showDetails();
    else selection.chosen = key;
  };
  const onSelectedShown = (entry: HTMLElement) => {
    if (selection.needsScroll) scrollTreeTo(entry);
    selection.needsScroll = false;
  };
  const tree = {
    ...state,
    separator: parse(params.separator ?? "/"),
    linked: selection.linked,
    onChoose,
    onSelectedShown,
  };
  const [prefix, target] = [parse(params.prefix ?? ""), parse(params.from ?? "")];
  const from = target.startsWith(prefix) ? target : prefix + target;
  return (
    <>
      <Filter
        fields={[
          ["prefix", ""],
          ["substring", ""],
          ["from", ""],
          ["separator", "/"],
        ]}
      >
        <button type="button" onClick={refresh}>
          {t("refresh")}
        </button>
      </Filter>
      <ReadableOnly cluster={cluster} />
      <div class="columns">
        <div class="card tree" ref={treeElement}>
          {params.substring ? (
            <Search tree={tree} prefix={prefix} from={from} text={parse(params.substring)} />
          ) : (
            <Folder key={from} tree={tree} prefix={prefix} from={from} skipped={skippedByJump} />
          )}
        </div>
        {params.key ? (
          <div class="details" ref={details} tabIndex={-1}>
            <KeyDetails key={state.generation} name={selected} />
          </div>
        ) : (
          <Card>
            <p class="muted">{t("selectKey")}</p>
          </Card>
        )}
      </div>
    </>
  );
}

/** Follows the selected key, and tells a choice in the tree from a link, whose folders may have been closed. */
function useSelection(selected: Bytes, toggled: Tree["toggled"]) {
  const selection = useRef({ key: "", chosen: "", linked: "", needsScroll: false }).current;
  if (selection.key === selected) return selection;
  // A key that was chosen in the tree is visible already, and the entries around it must stay where they are.
  if (selected !== selection.chosen) {
    selection.linked = selected;
    for (const folder of toggled.keys()) if (selected.startsWith(folder)) toggled.delete(folder);
  }
  return Object.assign(selection, { key: selected, chosen: "", needsScroll: true });
}

/** Brings the details on the screen. They get the focus too, unless the user is browsing the tree next to them. */
function revealDetails(tree: HTMLElement | null, details: HTMLElement | null) {
  if (!tree || !details) return;
  const isBelowTree = details.offsetTop > tree.offsetTop;
  if (isBelowTree || details.getBoundingClientRect().top < 0) details.scrollIntoView();
  if (isBelowTree || !tree.contains(document.activeElement)) details.focus({ preventScroll: true });
}

const skippedByJump = (keys: number) =>
  keys > 0 && (
    <a class="entry" href={amend({ from: undefined })}>
      {t("earlierKeys")}…<small>{count(keys)}</small>
    </a>
  );

function Search({ tree, prefix, from, text }: { tree: Tree; prefix: Bytes; from: Bytes; text: Bytes }) {
  const isDone = (found: Replies["search"]) => !found.next || found.children.length >= SEARCH_RESULTS_MAX;
  const step = async (previous?: Replies["search"]) => {
    const reply = await call("search", {
      prefix: btoa(prefix),
      contains: btoa(text),
      from: previous?.next ?? btoa(from),
    });
    return { ...reply, children: [...(previous?.children ?? []), ...reply.children] };
  };
  return (
    <Loaded from={usePoll(JSON.stringify([prefix, from, text, tree.generation]), 0.2, step, isDone)}>
      {(found) => (
        <>
          <p class="muted">
            {t("searched", count(found.total - found.remaining), count(found.total), found.children.length)}
          </p>
          {route().params.from && (
            <a class="entry" href={amend({ from: undefined })}>
              {t("earlierKeys")}…
            </a>
          )}
          <ul>
            {found.children.map((child) => (
              <Entry key={child.key} tree={tree} child={child} />
            ))}
          </ul>
          {found.next && isDone(found) && (
            <a class="entry" href={amend({ from: fromWire(found.next) })}>
              {t("next")}
            </a>
          )}
        </>
      )}
    </Loaded>
  );
}
