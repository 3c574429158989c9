// The building blocks of pages.
import type { ComponentChildren } from "preact";
import { useContext, useState } from "preact/hooks";
import { fromWire } from "./bytes";
import { LocalName } from "./cluster";
import { errorText, isDenial } from "./errors";
import { duration, NONE } from "./format";
import { Login } from "./login";
import { type Polled, useClock } from "./poll";
import { isRelayed, link, route, token } from "./state";
import { type Text, t } from "./texts";

/** Shows polled data with its error. After three missed refreshes it turns grey and shows its age. */
export function Loaded<T extends object>({
  from,
  children,
  nested,
}: {
  from: Polled<T>;
  children: (data: T) => ComponentChildren;
  nested?: boolean;
}) {
  const { data, error, interval } = from;
  const [time, member] = [useClock(), useContext(LocalName)];
  if (error?.status === 401 && !isRelayed) return <Login />;
  const isStale = data && (error || (interval > 0 && time - from.loadedAt > 3 * Math.max(1, interval)));
  const revision = data && "isCurrent" in data && !data.isCurrent && "revision" in data && `${data.revision}`;
  return (
    <>
      {error && (
        <p class={from.retryAt ? "notice bad" : "notice warn"}>
          <span role="alert">
            {from.retryAt > 0 && `${member}: `}
            {errorText(error)}
          </span>
          {from.retryAt > 0 && ` ${t("retry", duration(from.retryAt - time))}`}
        </p>
      )}
      {/* The user of a client certificate cannot log out first. */}
      {error && isDenial(error) && !token.get() && !isRelayed && !nested && <Login reason="otherUser" />}
      {isStale && !nested && <p class="notice">{t("stale", duration(time - from.loadedAt))}</p>}
      {revision && !nested && <p class="notice warn">{t("outdated", member, revision)}</p>}
      {!data && !error && <p class="muted loading">{t("loading")}</p>}
      {data && <div class={isStale ? "stack stale" : "stack"}>{children(data)}</div>}
    </>
  );
}

export function Card({
  title,
  aside,
  children,
}: {
  title?: string;
  aside?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <section class="card stack">
      {title && (
        <div class="row spread">
          <h2>{title}</h2>
          {aside}
        </div>
      )}
      {children}
    </section>
  );
}

export type Column<Row> = [heading: string, cell: (row: Row, index: number) => ComponentChildren];

/** On a narrow screen, each row becomes a card. */
export function Table<Row>({ rows, columns, empty = NONE }: { rows: Row[]; columns: Column<Row>[]; empty?: string }) {
  if (rows.length === 0) return <p class="muted">{empty}</p>;
  return (
    <table>
      <thead>
        <tr>
          {columns.map(([heading]) => (
            <th>{heading}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, index) => (
          <tr>
            {columns.map(([heading, cell]) => (
              <td data-label={heading}>
                <div>{cell(row, index) ?? NONE}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

export function Facts({ items, kind = "facts" }: { items: [Text, ComponentChildren][]; kind?: "facts" | "tiles" }) {
  return (
    <dl class={kind}>
      {items.map(([name, value]) => (
        <div>
          <dt>{t(name)}</dt>
          <dd>{value ?? NONE}</dd>
        </div>
      ))}
    </dl>
  );
}

/** A form whose fields, given with their defaults, are the parameters of the page. */
export function Filter({ fields, children }: { fields: [Text, string][]; children?: ComponentChildren }) {
  const { page, params } = route();
  return (
    <form
      class="row filter"
      onSubmit={(event) => {
        event.preventDefault();
        const form = new FormData(event.currentTarget);
        const changed = fields.filter(([name, fallback]) => form.get(name) !== fallback);
        location.hash = link(page, Object.fromEntries(changed.map(([name]) => [name, `${form.get(name)}`])));
      }}
    >
      {fields.map(([name, fallback]) => (
        <label key={name + params[name]}>
          {t(name)}
          <input
            name={name}
            defaultValue={params[name] ?? fallback}
            pattern={name === "fromRevision" ? "\\s*\\d*\\s*" : undefined}
            autocomplete="off"
            spellcheck={false}
          />
        </label>
      ))}
      <button type="submit" class="primary">
        {t("show")}
      </button>
      {children}
    </form>
  );
}

/** The dashboard changes nothing; it offers the command instead. */
export function Command({ words }: { words: (string | undefined)[] }) {
  const [copied, setCopied] = useState("");
  if (words.includes(undefined)) return null;
  const text = ["etcdctl", ...words].join(" ");
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(text));
  return (
    <div class="command">
      <code>{text}</code>
      {isSecureContext && (
        <button type="button" onClick={copy}>
          {t(copied === text ? "copied" : "copy")}
        </button>
      )}
    </div>
  );
}

export function KeyLink({ wire, as = "key" }: { wire: string; as?: "key" | "prefix" }) {
  return (
    <a class="key" href={link("keys", { [as]: fromWire(wire) })}>
      {fromWire(wire)}
    </a>
  );
}
