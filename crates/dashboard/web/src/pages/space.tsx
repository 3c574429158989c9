import { nameOf, type PageProps, Problem, ReadableOnly, Share, Usage } from "../cluster";
import { isRefusal } from "../errors";
import { count, dateTime, duration, size } from "../format";
import { useCall } from "../poll";
import { t } from "../texts";
import { withTotal } from "../totals";
import { Card, Command, KeyLink, Loaded, Table } from "../widgets";
import { Remedy } from "./diagnosis";

export function Space({ cluster }: PageProps) {
  const alarms = Object.entries(cluster.alarms).flatMap(([kind, ids]) =>
    ids.map((id) => `${kind}: ${nameOf(cluster, id)}`),
  );
  return (
    <>
      <Card title={t("alarms")}>
        {alarms.length ? (
          alarms.map((alarm) => <p class="notice bad">✕ {alarm}</p>)
        ) : (
          <p class="muted">{t("noAlarms")}</p>
        )}
        {cluster.findings.map((it) => it.id === "no-space" && <Remedy finding={it} />)}
      </Card>
      <Card>
        <Table
          rows={cluster.members.map((member) => ({ member, space: member.live?.space }))}
          columns={[
            [
              t("member"),
              ({ member }) => (
                <>
                  {nameOf(cluster, member.id)}
                  <Problem member={member} />
                </>
              ),
            ],
            [t("quota"), ({ space }) => space && <Usage space={space} />],
            [t("inUse"), ({ space }) => space && size(space.inUse)],
            [t("diskFree"), ({ space }) => space && size(space.diskFree)],
            [t("forecast"), ({ space }) => space && (space.lasts === null ? t("noTrend") : duration(space.lasts))],
            [
              t("compaction"),
              ({ space }) =>
                space && space.compacted > 0 ? (
                  <>
                    {t("revision")} {space.compacted}
                    {space.compactedAt > 0 && <p class="muted">{dateTime(space.compactedAt)}</p>}
                  </>
                ) : null,
            ],
          ]}
        />
      </Card>
      <PrefixQuotas />
      <Largest cluster={cluster} />
    </>
  );
}

const QUOTA_INTERVAL_SECONDS = 5;

function PrefixQuotas() {
  const polled = useCall("quotas", {}, QUOTA_INTERVAL_SECONDS);
  // Most clusters have no such limits. A refusal applies to the next card as well, which explains it.
  if (!polled.data?.quotas.length && (!polled.error || isRefusal(polled.error))) return null;
  return (
    <Card title={t("prefixQuotas")}>
      <Loaded from={polled} nested>
        {({ quotas }) => (
          <Table
            rows={quotas}
            columns={[
              [t("prefix"), (it) => <KeyLink wire={it.key} as="prefix" />],
              [t("withHistory"), (it) => <Share used={it.bytes} limit={it.bytesMax} format={size} />],
              [t("keys"), (it) => <Share used={it.keys} limit={it.keysMax} format={count} />],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

/** Each call scans the whole index. */
const SCAN_INTERVAL_SECONDS = 30;

/** The member cuts the name of a row off here, which makes it a prefix. */
const NAME_BYTES_MAX = 1024;

const kindOf = (name: string) => (name.endsWith("/") || name.length >= NAME_BYTES_MAX ? "prefix" : "key");

export function Largest({ cluster }: PageProps) {
  return (
    <Card title={t("largest")}>
      <ReadableOnly cluster={cluster} />
      <Loaded from={useCall("largest", { separator: btoa("/") }, SCAN_INTERVAL_SECONDS)}>
        {({ folders, total }) => (
          <>
            <Table
              rows={withTotal(folders, total, ["count", "size", "history"])}
              empty={t("empty")}
              columns={[
                [
                  t("name"),
                  (it) => (it.label ? <b>{t(it.label)}</b> : <KeyLink wire={it.key} as={kindOf(atob(it.key))} />),
                ],
                [t("keys"), (it) => count(it.count)],
                [t("current"), (it) => size(it.size)],
                [t("history"), (it) => size(it.history)],
              ]}
            />
            <Command words={["du"]} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
