// The latest overview, which all pages share, and how members are presented.
import { createContext } from "preact";
import type { Cluster, Live, Member } from "./api";
import { visible } from "./bytes";
import { count, duration, size } from "./format";
import { type Text, t } from "./texts";

export type PageProps = {
  cluster: Cluster;
  /** When the overview was loaded and why there is no newer one, if it may no longer be true. */
  outdated?: { loadedAt: number; reason: "paused" | "silent" };
};

/** The name of the member that served the page. */
export const LocalName = createContext(location.host);

export const memberOf = (cluster: Cluster, id: string | null) => cluster.members.find((member) => member.id === id);
export const nameOf = (cluster: Cluster, id: string) => visible(memberOf(cluster, id)?.name || id);
export const failureText = ({ failure }: Member) => failure && t("failure", duration(failure.age), t(failure.reason));

export function lag(cluster: Cluster, { live }: Member): string {
  return count(live && Math.max(...cluster.members.map((member) => member.live?.applied ?? 0)) - live.applied);
}

/** A member's role, and its health unless that is good or unknown. A member that does not answer has no role. */
export function Role({ cluster, member }: PageProps & { member: Member }) {
  const health = cluster.health[member.id];
  if (health === "down") return <span class="badge bad">✕ {t("down")}</span>;
  const isWell = !health || health === "ok";
  const others = cluster.replicas.includes(member.id) ? "replica" : member.isLearner ? "learner" : "follower";
  const leads = member.id === cluster.own.leader;
  const mendsItself = health === "joining" || health === "repairing" || health === "restoring";
  return (
    <span>
      {!member.failure && (
        <span class={leads && isWell ? "badge good" : "badge"}>{leads ? `★ ${t("leader")}` : t(others)}</span>
      )}
      {!isWell && (
        <>
          {" "}
          <span class={mendsItself ? "badge warn" : "badge bad"}>{t(`health-${health}`)}</span>
        </>
      )}
    </span>
  );
}

export function Problem({ member }: { member: Member }) {
  return member.live && !member.failure ? null : <p class="muted">{failureText(member) ?? t("noReport")}</p>;
}

/** Names the members that have sent no report. */
export function Missing({
  cluster,
  has,
  text = "missing",
}: PageProps & { has: (member: Member) => unknown; text?: Text }) {
  const names = cluster.members.filter((member) => !has(member)).map(({ id }) => nameOf(cluster, id));
  return names.length ? <p class="notice warn">{t(text, names.join(", "))}</p> : null;
}

/** Says that a list of keys is limited by the user's rights. */
export function ReadableOnly({ cluster: { authEnabled, user, readsAllKeys } }: PageProps) {
  return authEnabled && user && !readsAllKeys ? <p class="muted">{t("readableOnly", visible(user))}</p> : null;
}

export function Usage({ space }: Pick<Live, "space">) {
  return <Share used={space.size} limit={space.quota > 0 ? space.quota : null} format={size} />;
}

/** The member that is closest to its quota, which is the one that stops the cluster's writes. */
export function FullestUsage({ cluster }: PageProps) {
  const share = ({ space }: Live) => (space.quota > 0 ? space.size / space.quota : 0);
  const fuller = cluster.members.flatMap(({ id, live }) =>
    live && share(live) > 1.1 * share(cluster.own) ? [{ id, live }] : [],
  );
  const fullest = fuller.sort((a, b) => share(b.live) - share(a.live))[0];
  return (
    <>
      <Usage space={(fullest?.live ?? cluster.own).space} />
      {fullest && <small>{nameOf(cluster, fullest.id)}</small>}
    </>
  );
}

/** An amount, and its limit if it has one. */
export function Share({ used, limit, format }: { used: number; limit: number | null; format: (n: number) => string }) {
  return (
    <>
      {format(used)}
      {limit !== null && (
        <>
          <small> / {format(limit)}</small>
          <progress aria-label={t("quota")} value={used} max={limit} />
        </>
      )}
    </>
  );
}
