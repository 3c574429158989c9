// The busiest clients, keys and folders of the member that serves the page.
import { fromWire } from "../bytes";
import { nameOf, type PageProps } from "../cluster";
import { count, size } from "../format";
import { useCall } from "../poll";
import { amend, route } from "../state";
import { type Text, t } from "../texts";
import { withTotal } from "../totals";
import { Card, Command, KeyLink, Loaded, Table } from "../widgets";

/** In the order of the enums of `TopRequest`. */
const GROUPINGS = ["client", "key", "prefix"] as const;
const ORDERS = ["requests", "bytes"] as const;

const FOLDER_DEPTH = 2;

const rate = (value: number) => (value < 10 ? Number(value.toFixed(1)) : count(value));

function Tabs({ name, choices, chosen }: { name: string; choices: readonly Text[]; chosen: Text }) {
  return (
    <div class="tabs">
      {choices.map((choice) => (
        <a href={amend({ [name]: choice })} aria-current={choice === chosen}>
          {t(choice)}
        </a>
      ))}
    </div>
  );
}

export function Top({ cluster }: PageProps) {
  const { params } = route();
  const by = GROUPINGS.find((it) => it === params.by) ?? GROUPINGS[0];
  const sort = ORDERS.find((it) => it === params.sort) ?? ORDERS[0];
  const top = useCall("top", { by: GROUPINGS.indexOf(by), sort: ORDERS.indexOf(sort), depth: FOLDER_DEPTH }, 2);
  const label = (name: string) =>
    by === "client" ? <span class="key">{fromWire(name)}</span> : <KeyLink wire={name} as={by} />;
  return (
    <Card>
      <div class="row spread">
        <Tabs name="by" choices={GROUPINGS} chosen={by} />
        <Tabs name="sort" choices={ORDERS} chosen={sort} />
      </div>
      <Loaded from={top}>
        {({ rows, total }) => (
          <Table
            rows={withTotal(rows, total, ["reads", "writes", "received", "sent"])}
            empty={t("idle")}
            columns={[
              [t(by), (it) => (it.label ? <b>{t(it.label)}</b> : it.name ? label(it.name) : t("noKey"))],
              [t("reads"), (it) => rate(it.reads)],
              [t("writes"), (it) => rate(it.writes)],
              [t("received"), (it) => size(it.received)],
              [t("sent"), (it) => size(it.sent)],
            ]}
          />
        )}
      </Loaded>
      <p class="muted">{t("topScope", nameOf(cluster, cluster.local))}</p>
      <Command
        words={["top --by", by === "prefix" ? `prefix --depth ${FOLDER_DEPTH}` : by, "--sort", sort, "--cluster"]}
      />
      <Table
        rows={cluster.members}
        columns={[
          [t("member"), (it) => nameOf(cluster, it.id)],
          [t("requests"), (it) => count(it.live?.requestsPerSecond)],
        ]}
      />
    </Card>
  );
}
