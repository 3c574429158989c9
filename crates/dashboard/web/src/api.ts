// The calls under /dashboard/api/. Keys and values are base64, durations and ages are seconds.
import { token } from "./state";

type Seconds = number | null;

export interface Latency {
  commit: Seconds;
  disk: Seconds;
  probe: Seconds;
  followers: { id: string; append: Seconds; heartbeat: Seconds }[];
}

export interface Live {
  leader: string | null;
  leaderAge: number;
  term: number;
  vote: string | null;
  changes: { age: number; leader: string; term: number }[];
  applied: number;
  revision: number;
  disconnected: Record<string, number>;
  latency: Latency;
  heartbeatInterval: number;
  electionTimeout: number;
  requestsPerSecond: number;
  keys: number;
  watchers: number;
  leases: number | null;
  space: {
    size: number;
    inUse: number;
    quota: number;
    diskFree: number;
    lasts: Seconds;
    compacted: number;
    compactedAt: number;
  };
}

export interface Member {
  id: string;
  isLearner: boolean;
  live: Live | null;
  failure: {
    reason:
      | "refused"
      | "timedOut"
      | "certificate"
      | "unknownName"
      | "restoring"
      | "joining"
      | "repairing"
      | "badAnswer"
      | "disconnected";
    age: number;
    isConfirmed: boolean;
  } | null;
  versions: { etcdserver: string; kvorum: string | null } | null;
  name?: string;
  peerUrls?: string[];
  clientUrls?: string[];
}

export type Translated = { english: string; chinese: string };

export interface Finding {
  id: string;
  severity: "fail" | "warn" | "note";
  member: string | null;
  summary: Translated;
  remedy: Translated;
  commands: string[];
}

export interface SlowRequest {
  age: number;
  method: string;
  duration: number;
  size: number;
  code: string;
  stages: Seconds[] | null;
}

/** The words of `etcdctl status`, as far as the members' reports can show them. */
export type Health =
  | "ok"
  | "full-memory"
  | "full-disk"
  | "behind"
  | "no-leader"
  | "cut-off"
  | "restoring"
  | "repairing"
  | "joining"
  | "stalled"
  | "corrupt"
  | "down";

export interface Cluster {
  findings: Finding[];
  backup: { age: number; revision: number } | null;
  local: string;
  own: Live;
  members: Member[];
  /** By member ID; null for a member that sends no report. */
  health: Record<string, Health | null>;
  replicas: string[];
  alarms: Record<string, string[]>;
  authEnabled: boolean;
  user: string;
  isRoot: boolean;
  readsAllKeys: boolean;
}

export interface Sample {
  member: string;
  age: number;
  latency: Latency;
}

/** Version 0 is a delete. */
export interface Pair {
  key: string;
  /** The start of the value. For a value of Kubernetes, that of the text which the member has made of it. */
  value: string;
  isTruncated: boolean;
  isKubernetes: boolean;
  size: number;
  created: number;
  modified: number;
  version: number;
  lease: string | null;
}

export type Child = { key: string; count?: number; modified?: number };
export type Range = { key: string; end: string };
export type Event = { pair: Pair; previous: Pair | null };
/** Revisions that were compacted before the watch had read them. */
export type Lost = { first: number; last: number };
export type SizeRow = { key: string; count: number; size: number; history: number };
export type LoadRow = { name: string; reads: number; writes: number; received: number; sent: number };
type Read = { revision: number; isCurrent: boolean };
type Listing = Read & { children: Child[]; next: string | null; total: number; remaining: number };

export interface Replies {
  login: { token: string };
  logout: object;
  overview: Cluster;
  latency: Sample[];
  slow: { threshold: number; members: Record<string, SlowRequest[] | null> };
  top: { rows: LoadRow[]; total: LoadRow };
  configuration: { members: Record<string, Record<string, string> | null> };
  keys: Listing;
  search: Listing;
  largest: Read & { folders: SizeRow[]; total: SizeRow };
  quotas: Read & {
    quotas: { key: string; bytes: number; bytesMax: number | null; keys: number; keysMax: number | null }[];
  };
  value: Read & { pair: Pair | null };
  history: Read & { changes: { modified: number; version: number }[]; next: number | null; compacted: number };
  watch: Read & { events: Event[]; count: number; next: number; lost: Lost | null };
  leases: Read & {
    total: number;
    pageSize: number;
    leases: { id: string; granted: number; remaining: Seconds; keys: string[]; hasMoreKeys: boolean }[];
  };
  locks: Read & {
    locks: { name: string; queue: Pair[]; waiters: number; remaining: Seconds }[];
    unlisted: number;
    oversized: string[];
    isSearchPartial: boolean;
  };
  users: Read & {
    users: { name: string; roles: string[]; readable: Range[] }[];
    roles: { name: string; permissions: (Range & { type: 0 | 1 | 2 })[] }[];
  };
}

const CALL_TIMEOUT_MS = 15_000;

export class CallError extends Error {
  constructor(
    message: string,
    readonly status = 0,
    readonly request?: { name: keyof Replies; query: object },
    /** Why no response has arrived. */
    readonly lost?: "timedOut" | "disconnected",
  ) {
    super(message);
  }
}

export const toCallError = (error: unknown) =>
  error instanceof CallError ? error : new CallError(error instanceof Error ? error.message : `${error}`);

export async function call<Name extends keyof Replies>(name: Name, query: object = {}): Promise<Replies[Name]> {
  const sent = token.get();
  const request = { name, query };
  // Each browser has words of its own for a broken connection.
  const onLost = (error: Error): never => {
    throw new CallError(error.message, 0, request, error.name === "TimeoutError" ? "timedOut" : "disconnected");
  };
  const response = await fetch(`api/${name}`, {
    method: "POST",
    headers: { "X-Kvorum-Dashboard": "1", ...(sent ? { Authorization: sent } : {}) },
    body: JSON.stringify(query),
    signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
  }).catch(onLost);
  const body = await response.text().catch(onLost);
  if (response.ok) return JSON.parse(body);
  if (response.status === 401 && sent && sent === token.get()) token.set("");
  throw new CallError(body.trim(), response.status, request);
}

/** Ends the session on the member. If that is unreachable, the page forgets the session all the same. */
export function logOut() {
  const forget = () => token.set("");
  call("logout").then(forget, forget);
}
