// The list of the Watch page. It never joins two rows without saying what lies between them.
import type { Event, Lost, Replies } from "./api";

/** A reply has as many events at most, so only very long keys make one end before the list is full. */
const ROWS_MAX = 100;

export interface WatchLog {
  /** Newest first. */
  rows: (Event | Lost)[];
  /** All events so far, including those that are older than the last row. */
  count: number;
  /** The latest compaction that has overtaken the watch. */
  lost: Lost | null;
}

export function extendLog(log: WatchLog | undefined, { events, count, lost }: Replies["watch"]): WatchLog {
  // If the reply has left events out, the older rows would not continue it.
  const older = count > events.length ? [] : [...(lost ? [lost] : []), ...(log?.rows ?? [])];
  return {
    rows: [...events, ...older].slice(0, ROWS_MAX),
    count: count + (log?.count ?? 0),
    lost: lost ?? log?.lost ?? null,
  };
}
