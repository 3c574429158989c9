import { FullestUsage, lag, Missing, nameOf, type PageProps, Problem, Role } from "../cluster";
import { count, duration, latency } from "../format";
import { now, useCall } from "../poll";
import { route } from "../state";
import { t } from "../texts";
import { Card, Facts, Loaded } from "../widgets";
import { Diagnosis } from "./diagnosis";
import { LeaderLatency, PERIODS } from "./latency";
import { Largest } from "./space";

export function Overview({ cluster, outdated }: PageProps) {
  const { own, members, backup } = cluster;
  const headline = cluster.findings[0]?.id;
  const period = PERIODS.find((it) => `${it}` === route().params.period) ?? PERIODS[0];
  const history = useCall("latency", { seconds: headline === "unstable" ? PERIODS[1] : period }, 5);
  const samples = (history.data ?? []).map((it) => ({ ...it, age: it.age + now() - history.loadedAt }));
  const total = (field: "requestsPerSecond" | "watchers") =>
    count(members.reduce((sum, it) => sum + (it.live?.[field] ?? 0), 0));
  return (
    <>
      <Diagnosis cluster={cluster} outdated={outdated} samples={samples} />
      {headline === "low-space" && <Largest cluster={cluster} />}
      <Facts
        kind="tiles"
        items={[
          ["requests", total("requestsPerSecond")],
          ["keys", count(own.keys)],
          ["watchers", total("watchers")],
          ["leases", count(own.leases)],
          ["space", <FullestUsage cluster={cluster} />],
          ["backup", backup?.revision ? t("backupAge", duration(backup.age)) : t(backup ? "backupEmpty" : "backupOff")],
        ]}
      />
      <Missing cluster={cluster} has={(member) => member.live} text="notCounted" />
      {history.error && !outdated && <Loaded from={{ ...history, data: undefined }}>{() => null}</Loaded>}
      <div class="columns overview">
        <LeaderLatency cluster={cluster} samples={samples} period={period} />
        <div class="stack">
          {members.map((member) => (
            <Card title={nameOf(cluster, member.id)} aside={<Role cluster={cluster} member={member} />}>
              <Problem member={member} />
              {member.live && (
                <Facts
                  items={[
                    ["disk", latency(member.live.latency.disk)],
                    ["lag", lag(cluster, member)],
                    ["requests", count(member.live.requestsPerSecond)],
                    ["term", member.live.term],
                  ]}
                />
              )}
            </Card>
          ))}
        </div>
      </div>
    </>
  );
}
