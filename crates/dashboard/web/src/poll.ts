// Hooks that load data, refresh it and retry.
import { useEffect, useRef, useState } from "preact/hooks";
import { type CallError, call, type Replies, toCallError } from "./api";
import { isRefusal } from "./errors";
import { paused } from "./state";

const RETRY_SECONDS_MIN = 2;
const RETRY_SECONDS_MAX = 30;

/** A member that waits for silent peers still answers in half this time. */
const OVERDUE_SECONDS = 5;

export interface Polled<T> {
  data?: T;
  error?: CallError;
  loadedAt: number;
  /** 0 if no retry is planned. */
  retryAt: number;
  interval: number;
  /** Whether the current call has been waiting for unusually long. */
  isOverdue?: boolean;
}

export const now = () => Date.now() / 1000;

/**
 * Calls `step` with its previous result every `interval` seconds until `isDone`; with interval 0, once. Starts over when
 * `key` changes. After a failure, the last data stay and the call is repeated. A refusal ends the polling.
 */
export function usePoll<T>(
  key: string,
  interval: number,
  step: (previous?: T) => Promise<T>,
  isDone = (_: T) => interval === 0,
): Polled<T> {
  const [state, setState] = useState<Polled<T> & { key: string }>();
  const latest = useRef({ step, isDone });
  latest.current = { step, isDone };
  useEffect(() => {
    const { step, isDone } = latest.current;
    let polled: Polled<T> = { loadedAt: 0, retryAt: 0, interval };
    let retry = RETRY_SECONDS_MIN;
    let isActive = true;
    const schedule = (seconds: number) => void setTimeout(run, seconds * 1000);
    async function run(): Promise<void> {
      if (!isActive) return;
      if (polled.data && (paused.get() || document.hidden)) return schedule(0.5);
      const started = now();
      const overdue = setTimeout(
        () => isActive && setState({ ...polled, isOverdue: true, key }),
        OVERDUE_SECONDS * 1000,
      );
      try {
        const data = await step(polled.data);
        polled = { data, loadedAt: now(), retryAt: 0, interval: isDone(data) ? 0 : interval };
        retry = RETRY_SECONDS_MIN;
        if (polled.interval) schedule(started + interval - now());
      } catch (thrown) {
        const error = toCallError(thrown);
        if (isRefusal(error)) {
          polled = { error, loadedAt: 0, retryAt: 0, interval: 0 };
        } else {
          polled = { ...polled, error, retryAt: now() + retry };
          schedule(retry);
          retry = Math.min(2 * retry, RETRY_SECONDS_MAX);
        }
      }
      clearTimeout(overdue);
      if (isActive) setState({ ...polled, key });
    }
    void run();
    return () => {
      isActive = false;
    };
  }, [key, interval]);
  return state?.key === key ? state : { loadedAt: 0, retryAt: 0, interval };
}

export const useCall = <Name extends keyof Replies>(name: Name, query: object = {}, interval = 0) =>
  usePoll(name + JSON.stringify(query), interval, () => call(name, query));

/** Renders the component every second and returns the time. */
export function useClock(): number {
  const [, setTime] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTime(now()), 1000);
    return () => clearInterval(timer);
  }, []);
  return now();
}
