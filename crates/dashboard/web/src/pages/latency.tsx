// The latency chart, and the same numbers as a table.
import type { Cluster, Latency, Sample } from "../api";
import { Chart, type Series } from "../chart";
import { memberOf, nameOf, type PageProps } from "../cluster";
import { duration, latency } from "../format";
import { amend } from "../state";
import { t } from "../texts";
import { Card, Table } from "../widgets";

export const PERIODS = [300, 3600] as const;
const COLORS = 5;

/** The changes that any member has seen, oldest first. */
export function leaderChanges(cluster: Cluster) {
  const all = cluster.members.flatMap((member) => member.live?.changes ?? []);
  return [...new Map(all.map((change) => [change.term, change])).values()].sort((a, b) => a.term - b.term);
}

function allSeries(cluster: Cluster, history: Sample[], withProbes: boolean): Series[] {
  const current = cluster.members.flatMap(({ id, live }) =>
    live ? [{ member: id, age: 0, latency: live.latency }] : [],
  );
  const samples = [...current, ...history].sort((a, b) => a.age - b.age);
  const series = (
    label: string,
    classes: string,
    pick: (latency: Latency, member: string) => number | null | undefined,
  ) => {
    const points = samples.map((it) => ({ age: it.age, value: pick(it.latency, it.member) ?? 0 }));
    return { label, classes, points: points.filter((point) => point.value > 0) };
  };
  const followers = cluster.members.flatMap(({ id }, index) => {
    const [name, color] = [nameOf(cluster, id), `color${index % COLORS}`];
    const of = (it: Latency) => it.followers.find((follower) => follower.id === id);
    return [
      series(t("append", name), color, (it) => of(it)?.append),
      series(t("heartbeat", name), `${color} dotted`, (it) => of(it)?.heartbeat),
      series(t("probe", name), `${color} dotted`, (it, member) => (withProbes && member === id ? it.probe : null)),
    ];
  });
  return [series(t("commit"), "commit", (it) => it.commit), ...followers.filter((it) => it.points.length)];
}

export function LeaderLatency({ cluster, samples, period }: PageProps & { samples: Sample[]; period: number }) {
  const leader = memberOf(cluster, cluster.own.leader);
  const withProbes = !!leader && !leader.live && !leader.failure;
  const series = allSeries(
    cluster,
    samples.filter((it) => it.age <= period),
    withProbes,
  );
  const { heartbeatInterval, electionTimeout } = leader?.live ?? cluster.own;
  const sorted = (line: Series) => line.points.map((point) => point.value).sort((a, b) => a - b);
  const hint = cluster.members.length === 1 ? "alone" : "latencyHint";
  const hasLed = (id: string) => leaderChanges(cluster).some((it) => it.leader === id);
  const gone = cluster.members.filter(
    ({ id, failure }) => failure && hasLed(id) && !samples.some((it) => it.member === id),
  );
  const periods = PERIODS.map((seconds) => (
    <a href={amend({ period: seconds })} aria-current={seconds === period}>
      {duration(seconds)}
    </a>
  ));
  return (
    <Card title={t("latency")} aside={<div class="tabs">{periods}</div>}>
      <p class="muted">{t(withProbes ? "probesOnly" : hint)}</p>
      {gone.length > 0 && <p class="muted">{t("latencyGone", gone.map((it) => nameOf(cluster, it.id)).join(", "))}</p>}
      <Chart
        series={series}
        period={period}
        limits={[
          [t("heartbeatInterval"), heartbeatInterval],
          [t("electionTimeout"), electionTimeout],
        ]}
        marks={leaderChanges(cluster).map((it) => [nameOf(cluster, it.leader), it.age])}
      />
      <div class="legend">
        <Table
          rows={series}
          columns={[
            [
              t("series"),
              (line) => (
                <>
                  <svg width="32" height="10" aria-hidden="true">
                    <path class={`line ${line.classes}`} d="M3 5h20" />
                  </svg>
                  {line.label}
                </>
              ),
            ],
            [t("now"), (line) => latency(line.points.find((point) => point.age === 0)?.value)],
            [t("median"), (line) => latency(sorted(line)[line.points.length >> 1])],
            [t("peak"), (line) => latency(sorted(line).at(-1))],
          ]}
        />
      </div>
    </Card>
  );
}
