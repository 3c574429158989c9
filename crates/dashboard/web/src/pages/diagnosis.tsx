// The sentence at the top of the overview, with the cause or next step below it.
import { useRef } from "preact/hooks";
import type { Cluster, Member, Sample } from "../api";
import { parse, quote } from "../bytes";
import { failureText, memberOf, nameOf, type PageProps } from "../cluster";
import { clock, duration, latency } from "../format";
import { now } from "../poll";
import { t } from "../texts";
import { Command } from "../widgets";
import { leaderChanges } from "./latency";
import { FreeSpace } from "./space";

type Props = PageProps & { samples: Sample[] };

function sentence(cluster: Cluster): [severity: "good" | "warn" | "bad", text: string] {
  const it = cluster.diagnosis;
  const name = "member" in it ? nameOf(cluster, it.member) : "";
  switch (it.kind) {
    case "noQuorum":
      return ["bad", t(it.kind, it.reached, it.voters, it.needed)];
    case "electing":
      return ["bad", t(it.kind, duration(it.age))];
    case "corrupt":
      return ["bad", t(it.member === "0" ? "corruptUnknown" : it.kind, name)];
    case "noSpace":
    case "stalledDisk":
      return ["bad", t(it.kind, name)];
    case "unreachable":
      return ["warn", t(it.kind, name) + (it.spare ? "" : t("lastSpare"))];
    case "unstable":
    case "slowDisk":
    case "slowNetwork":
      return ["warn", t(it.kind, name)];
    case "lowSpace":
      return [
        "warn",
        it.lasts === null ? t("spaceUsed", Math.round(100 * it.used)) : t("spaceLasts", duration(it.lasts)),
      ];
    case "healthy":
      return ["good", t(it.kind, name, duration(it.age)) + (it.write ? t("writeTakes", latency(it.write)) : "")];
  }
}

export function Diagnosis({ cluster, samples }: Props) {
  const [severity, text] = sentence(cluster);
  // Screen readers hear the sentence when the diagnosis changes, not whenever a number in it does.
  const { diagnosis } = cluster;
  const subject = diagnosis.kind + ("member" in diagnosis ? diagnosis.member : "");
  const announced = useRef({ subject, text });
  if (announced.current.subject !== subject) announced.current = { subject, text };
  return (
    <section class={`diagnosis ${severity}`}>
      <span class="symbol" aria-hidden="true">
        {{ good: "✓", warn: "!", bad: "✕" }[severity]}
      </span>
      <div class="stack">
        <h2 class="sentence">{text}</h2>
        <Details cluster={cluster} samples={samples} />
      </div>
      <p class="unseen" role="status">
        {announced.current.text}
      </p>
    </section>
  );
}

function Details({ cluster, samples }: Props) {
  const { diagnosis, members } = cluster;
  const name = (id: string) => nameOf(cluster, id);
  const list = (lines: (string | null)[]) => <ul>{lines.map((line) => line && <li>{line}</li>)}</ul>;
  switch (diagnosis.kind) {
    case "noQuorum":
    case "unreachable":
      return list(members.map((member) => member.failure && `${name(member.id)} · ${failureText(member)}`));
    case "electing":
      return list(
        members.map(
          ({ id, live }) => live && t(live.vote ? "votes" : "noVote", name(id), live.term, name(live.vote ?? "")),
        ),
      );
    case "unstable":
      return list(
        leaderChanges(cluster)
          .slice(-8)
          .map(({ age, leader, term }) =>
            t("change", clock(now() - age), name(leader), term, latency(slowestBefore(samples, age))),
          ),
      );
    case "noSpace":
      return <FreeSpace cluster={cluster} />;
    case "corrupt":
      return <Replacement member={memberOf(cluster, diagnosis.member)} />;
    default:
      return null;
  }
}

function Replacement({ member }: { member?: Member }) {
  if (!member)
    return (
      <>
        <p>{t("compareHashes")}</p>
        <Command words={["endpoint hashkv --cluster"]} />
      </>
    );
  const [urls, name] = [member.peerUrls?.join() ?? "URL", member.name || "NAME"].map((word) => quote(parse(word)));
  return (
    <>
      <p>{t("replace")}</p>
      <Command words={["member remove", member.id]} />
      <Command words={["member add --peer-urls", urls, "--", name]} />
      <Command words={["alarm disarm"]} />
    </>
  );
}

function slowestBefore(samples: Sample[], age: number): number | null {
  const followers = samples.filter((it) => it.age >= age && it.age < age + 10).flatMap((it) => it.latency.followers);
  return Math.max(0, ...followers.flatMap((it) => [it.append ?? 0, it.heartbeat ?? 0])) || null;
}
