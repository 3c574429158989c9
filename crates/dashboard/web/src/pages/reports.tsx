// Slow requests and configuration: pages that merge one report from each member.
import type { SlowRequest } from "../api";
import { visible } from "../bytes";
import { Missing, nameOf, type PageProps } from "../cluster";
import { dateTime, latency, size } from "../format";
import { useCall } from "../poll";
import { t } from "../texts";
import { Card, type Column, Command, Loaded, Table } from "../widgets";

const STAGES = ["queue", "wal", "quorum", "apply", "reply"] as const;

/** A member forgets its oldest slow request when it has this many. */
const KEPT_REQUESTS_MAX = 200;

/** The flags whose values differ between members by design. */
const INDIVIDUAL =
  /^(name|initial-cluster(-state)?|log-outputs|kvorum-(join|audit-log))$|-(urls|dir|file|instance-id)$/;

/** The longest stage stands out. */
const stageColumns = () =>
  STAGES.map(
    (stage, index): Column<SlowRequest> => [
      t(stage),
      ({ stages }) => {
        const time = stages?.[index];
        return time && stages.every((it) => (it ?? 0) <= time) ? <b>{latency(time)}</b> : latency(time);
      },
    ],
  );

export function SlowRequests({ cluster }: PageProps) {
  const slow = useCall("slow", {}, 2);
  return (
    <Loaded from={slow}>
      {({ members, threshold }) => {
        const rows = Object.entries(members).flatMap(([id, requests]) => requests?.map((it) => ({ id, ...it })) ?? []);
        return (
          <>
            <Missing cluster={cluster} has={({ id }) => members[id]} />
            <Card>
              {Object.values(members).some((requests) => requests?.length === KEPT_REQUESTS_MAX) && (
                <p class="notice">{t("slowKept", KEPT_REQUESTS_MAX)}</p>
              )}
              <Table
                rows={rows.sort((a, b) => a.age - b.age)}
                empty={t("noSlow", latency(threshold))}
                columns={[
                  [t("time"), (it) => dateTime(slow.loadedAt - it.age)],
                  [t("member"), (it) => nameOf(cluster, it.id)],
                  [t("method"), (it) => it.method],
                  [t("duration"), (it) => latency(it.duration)],
                  ...stageColumns(),
                  [t("size"), (it) => size(it.size)],
                  [t("code"), (it) => it.code],
                ]}
              />
              <p class="muted">{t("slowKeys")}</p>
              <Command words={["doctor --slow"]} />
            </Card>
          </>
        );
      }}
    </Loaded>
  );
}

export function Configuration({ cluster }: PageProps) {
  return (
    <Loaded from={useCall("configuration")}>
      {({ members }) => {
        const ids = cluster.members.map(({ id }) => id).filter((id) => members[id]);
        const flags = [...new Set(ids.flatMap((id) => Object.keys(members[id] ?? {})))].sort();
        const differing = flags.filter((flag) => new Set(ids.map((id) => members[id]?.[flag])).size > 1);
        const name: Column<string> = [t("flag"), (flag) => <code>--{flag}</code>];
        const value = (heading: string, id: string): Column<string> => [
          heading,
          (flag) => <code>{visible(members[id]?.[flag] ?? `(${t("default")})`)}</code>,
        ];
        // A certificate file that only some members have is a real difference.
        const isExpected = (flag: string) =>
          INDIVIDUAL.test(flag) && (!flag.endsWith("-file") || ids.every((id) => members[id]?.[flag]));
        const comparison = (title: string, rows: string[]) =>
          rows.length > 0 && (
            <Card title={title}>
              <Table rows={rows} columns={[name, ...ids.map((id) => value(nameOf(cluster, id), id))]} />
            </Card>
          );
        return (
          <>
            <Missing cluster={cluster} has={({ id }) => members[id]} />
            {comparison(
              t("differing"),
              differing.filter((flag) => !isExpected(flag)),
            )}
            <Card title={t("shared")}>
              <Table
                rows={flags.filter((flag) => !differing.includes(flag))}
                empty={t("allDefaults")}
                columns={[name, value(t("value"), cluster.local)]}
              />
            </Card>
            {comparison(t("individual"), differing.filter(isExpected))}
          </>
        );
      }}
    </Loaded>
  );
}
