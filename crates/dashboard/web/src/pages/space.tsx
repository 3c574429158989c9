import { nameOf, type PageProps, Problem, Share, Usage } from "../cluster";
import { count, dateTime, duration, size } from "../format";
import { useCall } from "../poll";
import { t } from "../texts";
import { Card, KeyLink, Loaded, Table } from "../widgets";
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
      <LargestFolders />
    </>
  );
}

const QUOTA_INTERVAL_SECONDS = 5;

function PrefixQuotas() {
  const quotas = useCall("quotas", {}, QUOTA_INTERVAL_SECONDS).data?.quotas;
  return quotas?.length ? (
    <Card title={t("prefixQuotas")}>
      <Table
        rows={quotas}
        columns={[
          [t("prefix"), (it) => <KeyLink wire={it.key} as="prefix" />],
          [t("withHistory"), (it) => <Share used={it.bytes} limit={it.bytesMax} format={size} />],
          [t("keys"), (it) => <Share used={it.keys} limit={it.keysMax} format={count} />],
        ]}
      />
    </Card>
  ) : null;
}

/** Each call scans the whole index. */
const SCAN_INTERVAL_SECONDS = 30;

export function LargestFolders() {
  return (
    <Card title={t("largest")}>
      <Loaded from={useCall("largest", { separator: btoa("/") }, SCAN_INTERVAL_SECONDS)}>
        {({ folders }) => (
          <Table
            rows={folders}
            columns={[
              [t("prefix"), (it) => <KeyLink wire={it.key} as="prefix" />],
              [t("keys"), (it) => count(it.count)],
              [t("current"), (it) => size(it.size)],
              [t("history"), (it) => size(it.history)],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
