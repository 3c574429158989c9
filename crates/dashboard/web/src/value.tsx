// A value, or the difference between two.
import { useMemo } from "preact/hooks";
import type { Pair } from "./api";
import { fromWire } from "./bytes";
import { decode } from "./decode";
import { diff, type FoldedLine, fold } from "./diff";
import { count, size } from "./format";
import { amend, link } from "./state";
import { type Text, t } from "./texts";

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
      {pair.isTruncated && (
        <p class="notice">
          {t("truncated", size(atob(pair.value).length))} <a href={amend({ all: 1 })}>{t("showAll")}</a>
        </p>
      )}
      <pre>
        <span class="badge">{format}</span>
        {text}
      </pre>
    </>
  );
}

type Versions = { before: Pair | null; after: Pair | null };

export function Diff({ before, after }: Versions) {
  const lines = useMemo(() => fold(diff(linesOf(before), linesOf(after))), [before, after]);
  const isChanged = lines.some((line) => typeof line !== "number" && line[0] !== " ");
  const isTruncated = before?.isTruncated || after?.isTruncated;
  return (
    <>
      {isTruncated && after && (
        <p class="notice">
          {t(isChanged ? "startCompared" : "startUnchanged")}{" "}
          <a
            href={link("keys", { key: fromWire(after.key), revision: after.modified, base: before?.modified, all: 1 })}
          >
            {t("showAll")}
          </a>
        </p>
      )}
      {!isTruncated && !isChanged && <p class="muted">{t(whyNoLineChanged({ before, after }))}</p>}
      {lines.length > 0 && (isChanged || !isTruncated) && <pre class="diff">{lines.map(diffLine)}</pre>}
    </>
  );
}

function whyNoLineChanged({ before, after }: Versions): Text {
  if (before?.isKubernetes || after?.isKubernetes) return "shownFieldsUnchanged";
  return (before?.value ?? "") === (after?.value ?? "") ? "unchanged" : "onlyFormatChanged";
}

function diffLine(line: FoldedLine) {
  if (typeof line === "number") return <i>{t("foldedLines", count(line))}</i>;
  const [mark, parts] = line;
  const Tag = TAGS[mark];
  return (
    <Tag>
      {`${mark} `}
      {parts.map((part) => (typeof part === "number" ? <i>{t("foldedCharacters", count(part))}</i> : part))}
    </Tag>
  );
}
