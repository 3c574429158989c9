// The findings at the top of the overview, which are those of `etcdctl doctor`. The most urgent one is the headline.
import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import type { Cluster, Finding, Sample } from "../api";
import { failureText, memberOf, nameOf, type PageProps } from "../cluster";
import { clock, duration, latency } from "../format";
import { now } from "../poll";
import { t, translated } from "../texts";
import { Command } from "../widgets";
import { leaderChanges } from "./latency";

type Props = PageProps & { samples: Sample[] };

const SHOWN_CHANGES_MAX = 8;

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

/** A sentence that takes the place of the most urgent finding, or none if that finding is the headline. */
function summary({ cluster, outdated }: PageProps, worst?: Finding): [keyof typeof STYLES, string] | undefined {
  if (outdated?.reason === "silent")
    return ["fail", t("silent", nameOf(cluster, cluster.local), clock(outdated.loadedAt))];
  if (worst) return undefined;
  return outdated ? ["note", t("pausedHealthy", clock(outdated.loadedAt))] : ["healthy", healthySentence(cluster)];
}

export function Diagnosis({ cluster, outdated, samples }: Props) {
  const worst = cluster.findings.find((it) => it.severity !== "note");
  const findings = [...(worst ? [worst] : []), ...cluster.findings.filter((it) => it !== worst)];
  const [style, sentence] = summary({ cluster, outdated }, worst) ?? [];
  const text = sentence ?? (worst && translated(worst.summary));
  // Screen readers hear the sentence when the finding changes, not whenever a number in it does.
  const subject = style ? style + cluster.own.leader : `${worst?.id} ${worst?.member}`;
  const announced = useRef({ subject, text });
  if (announced.current.subject !== subject) announced.current = { subject, text };
  return (
    <div class="stack findings">
      {style && (
        <Section style={style}>
          <h2 class="sentence">{sentence}</h2>
          {outdated?.reason === "silent" && <p>{t("lastKnown")}</p>}
        </Section>
      )}
      {findings.map((finding, index) => (
        <Section style={finding.severity}>
          <h2 class={index || style ? "" : "sentence"}>{translated(finding.summary)}</h2>
          <Remedy finding={finding} />
          {finding === worst && (
            <ul>{evidence({ cluster, samples }, finding).map((line) => line && <li>{line}</li>)}</ul>
          )}
        </Section>
      ))}
      {cluster.authEnabled && !cluster.isRoot && <p class="muted">{t("rootFindings")}</p>}
      <p class="unseen" role="status">
        {announced.current.text}
      </p>
    </div>
  );
}

function Section({ style, children }: { style: keyof typeof STYLES; children: ComponentChildren }) {
  const [tone, symbol] = STYLES[style];
  return (
    <section class={`diagnosis ${tone}`}>
      <span class="symbol" aria-hidden="true">
        {symbol}
      </span>
      <div class="stack">{children}</div>
    </section>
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

function evidence({ cluster, samples }: Props, finding: Finding): (string | null)[] {
  const name = (id: string) => nameOf(cluster, id);
  switch (finding.id) {
    case "no-quorum":
      // A confirmed failure has a finding of its own.
      return cluster.members.map((it) =>
        it.failure?.isConfirmed === false ? `${name(it.id)} · ${failureText(it)}` : null,
      );
    case "electing":
      return cluster.members.map(
        ({ id, live }) => live && t(live.vote ? "votes" : "noVote", name(id), live.term, name(live.vote ?? "")),
      );
    case "unstable": {
      const lines = leaderChanges(cluster).map(({ age, leader, term }) =>
        t("change", clock(now() - age), name(leader), term, latency(slowestBefore(samples, age))),
      );
      const earlier = lines.length - SHOWN_CHANGES_MAX;
      return [earlier > 0 ? t("earlierChanges", earlier) : null, ...lines.slice(-SHOWN_CHANGES_MAX)];
    }
    default:
      return [];
  }
}

function slowestBefore(samples: Sample[], age: number): number | null {
  const followers = samples.filter((it) => it.age >= age && it.age < age + 10).flatMap((it) => it.latency.followers);
  return Math.max(0, ...followers.flatMap((it) => [it.append ?? 0, it.heartbeat ?? 0])) || null;
}
