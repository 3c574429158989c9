import { call, type Replies } from "../api";
import { toWire } from "../bytes";
import type { PageProps } from "../cluster";
import { clock, count } from "../format";
import { now, usePoll } from "../poll";
import { route } from "../state";
import { t } from "../texts";
import { Diff } from "../value";
import { Card, Filter, KeyLink, Loaded } from "../widgets";

const SHOWN_EVENTS_MAX = 100;

type Log = Replies["watch"] & { start: [time: string, revision: number] };

export function Watch({ cluster }: PageProps) {
  const { prefix = "", fromRevision } = route().params;
  const log = usePoll<Log>(`${fromRevision} ${prefix}`, 0.5, async (previous) => {
    const reply = await call("watch", { key: toWire(prefix), revision: previous?.next ?? (Number(fromRevision) || 0) });
    if (!previous) return { ...reply, start: [clock(now()), reply.revision] };
    return {
      ...reply,
      start: previous.start,
      count: previous.count + reply.count,
      events: [...reply.events, ...previous.events].slice(0, SHOWN_EVENTS_MAX),
    };
  });
  return (
    <>
      <Filter
        fields={[
          ["prefix", ""],
          ["fromRevision", ""],
        ]}
      />
      {!cluster.own.leader && <p class="notice bad">{t("noEvents")}</p>}
      <Loaded from={log}>
        {(data) => (
          <Card>
            <p class="muted">
              {data.count ? t("events", count(data.count), data.events.length) : t("quiet", ...data.start)}
            </p>
            {data.events.map(({ pair, previous }) => (
              <div class="columns event" key={`${pair.modified} ${pair.key}`}>
                <div class="row">
                  <small>{pair.modified}</small>
                  <span class={pair.version ? "badge good" : "badge bad"}>{pair.version ? "PUT" : "DELETE"}</span>
                  <KeyLink wire={pair.key} />
                </div>
                <div>
                  <Diff before={previous} after={pair} />
                </div>
              </div>
            ))}
          </Card>
        )}
      </Loaded>
    </>
  );
}
