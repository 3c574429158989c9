import { fromWire, toWire } from "../bytes";
import { type PageProps, ReadableOnly } from "../cluster";
import { count, duration, NONE } from "../format";
import { now, useCall } from "../poll";
import { amend, link, route } from "../state";
import { t } from "../texts";
import { Card, Command, Filter, KeyLink, Loaded, Table } from "../widgets";

const countdown = (remaining: number | null, loadedAt: number) =>
  remaining === null ? NONE : duration(remaining + loadedAt - now());

export function Leases() {
  const offset = Number(route().params.offset) || 0;
  const page = useCall("leases", { offset }, 5);
  return (
    <Loaded from={page}>
      {({ leases, total, pageSize }) => (
        <Card>
          <Table
            rows={leases}
            empty={t("noLeases")}
            columns={[
              [t("lease"), (it) => <code>{it.id}</code>],
              [t("remaining"), (it) => countdown(it.remaining, page.loadedAt)],
              [t("granted"), (it) => duration(it.granted)],
              [
                t("keys"),
                (it) => (
                  <>
                    {it.keys.map((key) => (
                      <p>
                        <KeyLink wire={key} />
                      </p>
                    ))}
                    {it.hasMoreKeys && (
                      <>
                        <p class="muted">{t("moreKeys", it.keys.length)}</p>
                        <Command words={["lease timetolive --keys --", it.id]} />
                      </>
                    )}
                  </>
                ),
              ],
            ]}
          />
          {total > leases.length && (
            <div class="row">
              {offset > 0 && <a href={amend({ offset: Math.max(0, offset - pageSize) })}>{t("previous")}</a>}
              <small>
                {count(offset + 1)}–{count(offset + leases.length)} / {count(total)}
              </small>
              {offset + pageSize < total && <a href={amend({ offset: offset + pageSize })}>{t("next")}</a>}
            </div>
          )}
        </Card>
      )}
    </Loaded>
  );
}

export function Locks({ cluster }: PageProps) {
  const found = useCall("locks", { name: toWire(route().params.name ?? "") }, 2);
  return (
    <>
      <Filter fields={[["name", ""]]} />
      <ReadableOnly cluster={cluster} />
      <Loaded from={found}>
        {({ locks, unlisted, oversized, isSearchPartial }) => (
          <>
            {unlisted > 0 && <p class="notice">{t("moreLocks", count(unlisted))}</p>}
            {isSearchPartial && <p class="notice">{t("partialLockSearch")}</p>}
            {oversized.map((name) => (
              <p class="notice warn">{t("oversizedLock", fromWire(name))}</p>
            ))}
            {locks.length === 0 && (
              <Card>
                <p class="muted">{t("noLocks")}</p>
              </Card>
            )}
            {locks.map((lock) => (
              <Card
                title={fromWire(lock.name)}
                aside={
                  <small>
                    {t("remaining")} {countdown(lock.remaining, found.loadedAt)}
                  </small>
                }
              >
                <Table
                  rows={lock.queue}
                  columns={[
                    [
                      t("position"),
                      (_, index) =>
                        index ? (
                          <span class="badge">{t("waiter", index, lock.waiters)}</span>
                        ) : (
                          <span class="badge good">★ {t("holder")}</span>
                        ),
                    ],
                    [t("lease"), (it) => <code>{it.lease}</code>],
                    [t("revision"), (it) => it.created],
                    [
                      t("value"),
                      (it) => (
                        <>
                          <code>{fromWire(it.value) || NONE}</code>
                          {it.isTruncated && (
                            <a href={link("keys", { key: fromWire(it.key), all: 1 })}>… {t("showAll")}</a>
                          )}
                        </>
                      ),
                    ],
                  ]}
                />
                {lock.waiters >= lock.queue.length && (
                  <p class="muted">
                    {t("moreWaiters", count(lock.waiters + 1 - lock.queue.length))}{" "}
                    <KeyLink wire={btoa(`${atob(lock.name)}/`)} as="prefix" />
                  </p>
                )}
              </Card>
            ))}
          </>
        )}
      </Loaded>
    </>
  );
}
