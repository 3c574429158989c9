// One key: its value, its history, and the difference between any two revisions.
import { useState } from "preact/hooks";
import { type CallError, call, type Pair, toCallError } from "../api";
import { type Bytes, quote, show, toArray } from "../bytes";
import { errorText } from "../errors";
import { size } from "../format";
import { useCall } from "../poll";
import { amend, route } from "../state";
import { t } from "../texts";
import { Diff, Value } from "../value";
import { Card, Command, Facts, Loaded, Table } from "../widgets";

export function KeyDetails({ name }: { name: Bytes }) {
  const number = (param: string) => Number(route().params[param]) || 0;
  const [key, revision, base] = [btoa(name), number("revision"), number("base")];
  const value = useCall("value", { key, revision, untruncated: base > 0 || number("all") > 0 });
  const history = useCall("history", { key, revision: number("upTo") });
  const shown = value.data?.pair?.modified ?? (revision || value.data?.revision || 0);
  return (
    <div class="stack">
      <Card title={show(name)} aside={value.data?.pair && <Download pair={value.data.pair} />}>
        <Loaded from={value} nested>
          {({ pair }) => (
            <>
              {pair ? (
                <Facts
                  items={[
                    ["revision", pair.modified],
                    ["created", pair.created],
                    ["version", pair.version],
                    ["size", size(pair.size)],
                    ["lease", pair.lease],
                  ]}
                />
              ) : (
                <p class="muted">{t("noValue")}</p>
              )}
              {pair?.isKubernetes && <p class="muted">{t("hiddenFields")}</p>}
              {base ? <Comparison wire={key} base={base} shown={shown} pair={pair} /> : pair && <Value pair={pair} />}
              <Command words={[revision ? `get --rev ${revision} --` : "get --", quote(name)]} />
            </>
          )}
        </Loaded>
      </Card>
      <Card title={t("history")}>
        <Loaded from={history} nested>
          {({ changes, next, compacted }) => (
            <>
              <Table
                rows={changes}
                columns={[
                  [
                    t("revision"),
                    (it) => (
                      <a href={amend({ revision: it.modified, base: undefined })} aria-current={it.modified === shown}>
                        {it.modified}
                      </a>
                    ),
                  ],
                  [t("version"), (it) => it.version || t("deleted")],
                  [
                    t("compare"),
                    (it) =>
                      it.modified === shown ? null : (
                        <a href={amend({ revision: shown, base: it.modified })}>
                          {it.modified} → {shown}
                        </a>
                      ),
                  ],
                ]}
              />
              {number("upTo") > 0 && <a href={amend({ upTo: undefined })}>{t("newerChanges")}</a>}
              {next && <a href={amend({ upTo: next })}>{t("olderChanges")}</a>}
              {compacted > 0 && <p class="muted">{t("historyStart", compacted)}</p>}
            </>
          )}
        </Loaded>
      </Card>
    </div>
  );
}

function Comparison({ wire, base, shown, pair }: { wire: string; base: number; shown: number; pair: Pair | null }) {
  return (
    <Loaded from={useCall("value", { key: wire, revision: base, untruncated: true })} nested>
      {(before) => (
        <>
          <p class="muted">{t("compared", base, shown)}</p>
          <Diff before={before.pair} after={pair} />
        </>
      )}
    </Loaded>
  );
}

function Download({ pair }: { pair: Pair }) {
  const [error, setError] = useState<CallError>();
  async function download() {
    const whole = await call("value", { key: pair.key, revision: pair.modified, whole: true });
    const href = URL.createObjectURL(
      new Blob([toArray(atob(whole.pair?.value ?? ""))], { type: "application/octet-stream" }),
    );
    Object.assign(document.createElement("a"), { href, download: `value-${pair.modified}.bin` }).click();
    URL.revokeObjectURL(href);
  }
  return (
    <>
      <button type="button" onClick={() => download().catch((failure) => setError(toCallError(failure)))}>
        {t("download")}
      </button>
      {error && (
        <p class="notice bad" role="alert">
          {errorText(error)}
        </p>
      )}
    </>
  );
}
