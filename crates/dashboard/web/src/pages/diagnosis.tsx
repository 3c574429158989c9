// The findings at the top of the overview, which are those of `etcdctl doctor`. The most urgent one is the headline.
import { useRef } from "preact/hooks";
import type { Cluster, Finding, Sample } from "../api";
import { failureText, memberOf, nameOf, type PageProps } from "../cluster";
import { clock, duration, latency } from "../format";
import { now } from "../poll";
import { t, translated } from "../texts";
import { Command } from "../widgets";
import { leaderChanges } from "./latency";

type Props = PageProps & { samples: Sample[] };

const STYLES = {
  healthy: ["good", "✓"],
  note: ["", "i"],
  warn: ["warn", "!"],
  fail: ["bad", "✕"],
} as const;

function healthySentence(cluster: Cluster): string {
  const leader = memberOf(cluster, cluster.own.leader)?.live;
  const sentence = t("healthy", nameOf(cluster, cluster.own.leader ?? ""), duration((leader ?? cluster.own).leaderAge));
  return sentence + (leader?.latency.commit ? t("writeTakes", latency(leader.latency.commit)) : "");
}

export function Diagnosis({ cluster, samples }: Props) {
  const worst = cluster.findings.find((it) => it.severity !== "note");
  const text = worst ? translated(worst.summary) : healthySentence(cluster);
  // Screen readers hear the sentence when the finding changes, not whenever a number in it does.
  const subject = worst ? worst.id + worst.member : cluster.own.leader;
  const announced = useRef({ subject, text });
  if (announced.current.subject !== subject) announced.current = { subject, text };
  return (
    <div class="stack findings">
      {[worst, ...cluster.findings.filter((it) => it !== worst)].map((finding, index) => {
        const [tone, symbol] = STYLES[finding?.severity ?? "healthy"];
        return (
          <section class={`diagnosis ${tone}`}>
            <span class="symbol" aria-hidden="true">
              {symbol}
            </span>
            <div class="stack">
              <h2 class={index ? "" : "sentence"}>{finding ? translated(finding.summary) : text}</h2>
              {finding && <Remedy finding={finding} />}
              {index === 0 && <ul>{evidence({ cluster, samples }, finding).map((line) => line && <li>{line}</li>)}</ul>}
            </div>
          </section>
        );
      })}
      <p class="unseen" role="status">
        {announced.current.text}
      </p>
    </div>
  );
}

export function Remedy({ finding }: { finding: Finding }) {
  return (
    <>
      <p>{translated(finding.remedy)}</p>
      {finding.commands.map((command) => (
        <Command words={[command]} />
      ))}
    </>
  );
}

function evidence({ cluster, samples }: Props, finding?: Finding): (string | null)[] {
  const name = (id: string) => nameOf(cluster, id);
  switch (finding?.id) {
    case "no-quorum":
      // A confirmed failure has a finding of its own.
      return cluster.members.map((it) =>
        it.failure?.isConfirmed === false ? `${name(it.id)} · ${failureText(it)}` : null,
      );
    case "electing":
      return cluster.members.map(
        ({ id, live }) => live && t(live.vote ? "votes" : "noVote", name(id), live.term, name(live.vote ?? "")),
      );
    case "unstable":
      return leaderChanges(cluster)
        .slice(-8)
        .map(({ age, leader, term }) =>
          t("change", clock(now() - age), name(leader), term, latency(slowestBefore(samples, age))),
        );
    default:
      return [];
  }
}

function slowestBefore(samples: Sample[], age: number): number | null {
  const followers = samples.filter((it) => it.age >= age && it.age < age + 10).flatMap((it) => it.latency.followers);
  return Math.max(0, ...followers.flatMap((it) => [it.append ?? 0, it.heartbeat ?? 0])) || null;
}
