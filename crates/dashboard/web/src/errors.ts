// What a failed call means: whether asking again can help, and how to say it in the reader's language.
import type { CallError } from "./api";
import { fromWire, visible } from "./bytes";
import { isRelayed } from "./state";
import { type Text, t } from "./texts";

/** The errors that ordinary use can cause. Any other one is shown in the server's words. */
const KNOWN_ERRORS: [phrase: string, text: Text][] = [
  ["etcdserver: mvcc: required revision has been compacted", "compactedRevision"],
  ["etcdserver: mvcc: required revision is a future revision", "futureRevision"],
  ["etcdserver: rpc not supported for learner", "notOnLearner"],
  ["etcdserver: authentication failed, invalid user ID or password", "wrongPassword"],
  ["etcdserver: no leader", "noLeader"],
  ["etcdserver: request timed out", "timedOut"],
  ["this member is not serving yet: it has not reached a quorum since it started", "notServing"],
  ["this member's data has diverged from the majority; open another member's dashboard", "diverged"],
  ["no member serves the dashboard", "noMemberServes"],
];

/** The token and the member disagree about the latest change of permissions. `etcdctl dashboard` logs in again. */
const isTokenOld = ({ message }: CallError) => message.includes("revision of auth store is old");

/** A refusal gets the same answer every time, until the user, the user's rights or the question change. */
export const isRefusal = (error: CallError) => [400, 401, 403].includes(error.status) && !isTokenOld(error);

export const isDenial = ({ status, message }: CallError) => status === 403 && message.endsWith("permission denied");

export function errorText(error: CallError): string {
  if (isDenial(error)) return t("denied", missingRight(error));
  if (error.status === 401 && isRelayed && isRefusal(error)) return t("relayLoggedOut");
  if (error.lost) return t("failed", t(error.lost));
  const text = KNOWN_ERRORS.reduce((text, [phrase, name]) => text.replace(phrase, t(name)), error.message);
  return t("failed", visible(text, "\n"));
}

function missingRight({ request }: CallError): string {
  const { key = "", prefix = "" }: { key?: string; prefix?: string } = request?.query ?? {};
  const under = (wire: string) => (wire ? t("needsPrefix", fromWire(wire)) : t("needsAnyKey"));
  switch (request?.name) {
    case "value":
    case "history":
      return t("needsKey", fromWire(key));
    case "watch":
      return under(key);
    case "keys":
    case "search":
    case "largest":
    case "quotas":
    case "locks":
      return under(prefix);
    case "leases":
      return t("needsLeasedKeys");
    default:
      return t("needsRoot");
  }
}
