import { call, type Event, type Lost, type Replies } from "../api";
import { parse, quote, toWire } from "../bytes";
import { type PageProps, ReadableOnly } from "../cluster";
import { clock, count } from "../format";
import { now, usePoll } from "../poll";
import { route } from "../state";
import { t } from "../texts";
import { Diff } from "../value";
import { extendLog, type WatchLog } from "../watch-log";
import { Card, Command, Filter, KeyLink, Loaded } from "../widgets";

type Watched = Replies["watch"] & { log: WatchLog; startedAt: number; firstRevision: number };

export function Watch({ cluster }: PageProps) {
  const { prefix = "", fromRevision } = route().params;
  const asked = Number(fromRevision) || 0;
  const watched = usePoll<Watched>(`${fromRevision} ${prefix}`, 0.5, async (previous) => {
    const reply = await call("watch", { key: toWire(prefix), revision: previous?.next ?? asked });
    const { startedAt = now(), firstRevision = asked || reply.revision + 1 } = previous ?? {};
    return { ...reply, log: extendLog(previous?.log, reply), startedAt, firstRevision };
  });
  return (
    <>
      <Filter
        fields={[
          ["prefix", ""],
          ["fromRevision", ""],
        ]}
      />
      <ReadableOnly cluster={cluster} />
      {!cluster.own.leader && <p class="notice bad">{t("noEvents")}</p>}
      <Loaded from={watched}>
        {({ log, next, revision, startedAt, firstRevision }) => {
          const shown = log.rows.filter((row) => "pair" in row).length;
          const oldestKept = Math.max(firstRevision, cluster.own.space.compacted);
          const quiet =
            asked || log.lost ? t("noneSince", oldestKept) : t("quiet", clock(startedAt), firstRevision - 1);
          return (
            <Card>
              <p class="muted">{log.count ? t("events", count(log.count), shown) : next > revision && quiet}</p>
              {next <= revision && <p class="notice">{t("catchingUp", next - 1, revision)}</p>}
              {log.rows.map((row) =>
                "pair" in row ? (
                  <EventRow key={`${row.pair.modified} ${row.pair.key}`} {...row} />
                ) : (
                  <LostRow key={row.first} {...row} />
                ),
              )}
              {log.count > shown && (
                <>
                  <p class="notice">{t("olderEvents", count(log.count - shown))}</p>
                  {/* For `watch`, "--" starts a command to run, so no prefix that looks like a flag can be given. */}
                  <Command
                    words={[
                      `watch --rev ${oldestKept} --prefix`,
                      prefix.startsWith("-") ? undefined : quote(parse(prefix)),
                    ]}
                  />
                </>
              )}
              {log.lost && !log.rows.includes(log.lost) && <LostRow {...log.lost} />}
            </Card>
          );
        }}
      </Loaded>
    </>
  );
}

const LostRow = ({ first, last }: Lost) => <p class="notice warn">{t("lostEvents", first, last)}</p>;

function EventRow({ pair, previous }: Event) {
  return (
    <div class="columns event">
      <div class="row">
        <small>{pair.modified}</small>
        <span class={pair.version ? "badge good" : "badge bad"}>{pair.version ? "PUT" : "DELETE"}</span>
        <KeyLink wire={pair.key} />
      </div>
      <div>
        {!previous && pair.version !== 1 && <p class="muted">{t("previousCompacted")}</p>}
        {(previous || pair.version > 0) && <Diff before={previous} after={pair} />}
      </div>
    </div>
  );
}
