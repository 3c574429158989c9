import type { FunctionComponent } from "preact";
import type { PageProps } from "../cluster";
import type { Text } from "../texts";
import { Keys } from "./keys";
import { Leases, Locks } from "./leases";
import { Members } from "./members";
import { Overview } from "./overview";
import { Configuration, SlowRequests } from "./reports";
import { Space } from "./space";
import { Top } from "./top";
import { Users } from "./users";
import { Watch } from "./watch";

type Page = { name: Text; letter: string; View: FunctionComponent<PageProps>; isPublic?: true };

export const PAGES: [Page, ...Page[]] = [
  { name: "overview", letter: "o", View: Overview, isPublic: true },
  { name: "members", letter: "m", View: Members, isPublic: true },
  { name: "keys", letter: "k", View: Keys },
  { name: "watch", letter: "w", View: Watch },
  { name: "leases", letter: "e", View: Leases },
  { name: "locks", letter: "l", View: Locks },
  { name: "space", letter: "s", View: Space, isPublic: true },
  { name: "users", letter: "u", View: Users },
  { name: "top", letter: "t", View: Top },
  { name: "slow", letter: "r", View: SlowRequests },
  { name: "configuration", letter: "c", View: Configuration },
];
