import { nameOf, type PageProps, Problem, Usage } from "../cluster";
import { count, dateTime, duration, size } from "../format";
import { useCall } from "../poll";
import { t } from "../texts";
import { Card, Command, KeyLink, Loaded, Table } from "../widgets";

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
        {!!cluster.alarms.NOSPACE?.length && <FreeSpace cluster={cluster} />}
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
      <LargestFolders />
    </>
  );
}

export function FreeSpace({ cluster }: PageProps) {
  return (
    <>
      <p>{t("freeSpace")}</p>
      {[`compact ${cluster.own.revision}`, "defrag --cluster", "alarm disarm"].map((command) => (
        <Command words={[command]} />
      ))}
    </>
  );
}

export function LargestFolders() {
  return (
    <Card title={t("largest")}>
      <Loaded from={useCall("largest", { separator: btoa("/") }, 5)}>
        {({ folders }) => (
          <Table
            rows={folders}
            columns={[
              [t("prefix"), (it) => <KeyLink wire={it.key} as="prefix" />],
              [t("keys"), (it) => count(it.count)],
              [t("estimate"), (it) => size(it.size)],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
