import { useState } from "preact/hooks";
import { call, type Replies } from "../api";
import { type Bytes, fromWire, parse } from "../bytes";
import type { PageProps } from "../cluster";
import { count } from "../format";
import { usePoll } from "../poll";
import { amend, route } from "../state";
import { t } from "../texts";
import { Card, Filter, Loaded } from "../widgets";
import { KeyDetails } from "./key";
import { Entry, Folder, type Tree } from "./tree";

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
  const refresh = () => setState({ ...state, generation: state.generation + 1, seen: state.loaded, loaded: revision });
  const tree = { ...state, separator: parse(params.separator ?? "/") };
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
      <div class="columns">
        <div class="card tree">
          {params.substring ? (
            <Search tree={tree} prefix={prefix} from={from} text={parse(params.substring)} />
          ) : (
            <Folder key={from} tree={tree} prefix={prefix} from={from} />
          )}
        </div>
        {params.key ? (
          <KeyDetails key={state.generation} name={parse(params.key)} />
        ) : (
          <Card>
            <p class="muted">{t("selectKey")}</p>
          </Card>
        )}
      </div>
    </>
  );
}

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
