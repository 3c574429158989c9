// A value, or the difference between two.
import { useMemo } from "preact/hooks";
import type { Pair } from "./api";
import { decode } from "./decode";
import { diff } from "./diff";
import { t } from "./texts";

function decoded(pair: Pair) {
  const { format, text } = decode(atob(pair.value), pair.isTruncated);
  return { format: pair.isKubernetes ? "Kubernetes" : format, text };
}

const linesOf = (pair: Pair | null) => (pair?.version ? decoded(pair).text.split("\n") : []);
const TAGS = { " ": "span", "+": "ins", "-": "del" } as const;

export function Value({ pair }: { pair: Pair }) {
  const { format, text } = useMemo(() => decoded(pair), [pair]);
  return (
    <>
      <pre>
        <span class="badge">{format}</span>
        {text}
      </pre>
      {pair.isTruncated && <p class="muted">{t("truncated")}</p>}
    </>
  );
}

export function Diff({ before, after }: { before: Pair | null; after: Pair | null }) {
  const lines = useMemo(() => diff(linesOf(before), linesOf(after)), [before, after]);
  return (
    <>
      <pre class="diff">
        {lines.map(([mark, text]) => {
          const Tag = TAGS[mark];
          return <Tag>{`${mark} ${text}`}</Tag>;
        })}
      </pre>
      {(before?.isTruncated || after?.isTruncated) && <p class="muted">{t("truncated")}</p>}
    </>
  );
}
