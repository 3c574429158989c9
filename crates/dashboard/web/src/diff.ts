/** Beyond this many added and removed lines, the changed part is shown as replaced. */
const EDITS_MAX = 2000;

/** How much unchanged text stays on each side of a change. */
const CONTEXT_LINES = 5;
const CONTEXT_CHARACTERS = 100;

export type Line = [mark: " " | "-" | "+", text: string];

/** A line whose parts are text, or the number of unchanged characters left out; or a number of unchanged lines. */
export type FoldedLine = [mark: Line[0], parts: (string | number)[]] | number;

/** A line diff with the fewest edits. */
export function diff(before: string[], after: string[]): Line[] {
  const [head, tail] = commonEnds(before, after);
  const middle = align(before.slice(head, before.length - tail), after.slice(head, after.length - tail));
  return [...marked(" ", before.slice(0, head)), ...middle, ...marked(" ", before.slice(before.length - tail))];
}

/** Replaces long unchanged stretches by their length, so that a small change in a large value is easy to find. */
export function fold(lines: Line[]): FoldedLine[] {
  const runs: [mark: Line[0], texts: string[]][] = [];
  for (const [mark, text] of lines) {
    const last = runs.at(-1);
    if (last?.[0] === mark) last[1].push(text);
    else runs.push([mark, [text]]);
  }
  return runs.flatMap(([mark, texts], index): FoldedLine[] => {
    if (mark === " ") {
      const [start, end] = [index > 0 ? CONTEXT_LINES : 0, index < runs.length - 1 ? CONTEXT_LINES : 0];
      const hidden = texts.length - start - end;
      const whole = (texts: string[]) => texts.map((text): FoldedLine => [mark, [text]]);
      if (hidden < 2 * CONTEXT_LINES) return whole(texts);
      return [...whole(texts.slice(0, start)), hidden, ...whole(texts.slice(start + hidden))];
    }
    // Removed lines come before the lines that replace them.
    const other = runs[index + (mark === "-" ? 1 : -1)];
    const counterparts = other && other[0] !== " " ? other[1] : [];
    return texts.map((text, row) => [mark, foldLine(text, counterparts[row] ?? "")]);
  });
}

function foldLine(text: string, counterpart: string): (string | number)[] {
  const characters = [...text];
  const [head = 0, tail = 0] = commonEnds(characters, [...counterpart]).map((length) =>
    length > 3 * CONTEXT_CHARACTERS ? length - CONTEXT_CHARACTERS : 0,
  );
  return [head, characters.slice(head, characters.length - tail).join(""), tail].filter((part) => part !== 0);
}

function commonEnds(before: string[], after: string[]): [head: number, tail: number] {
  let [head, tail] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return [head, tail];
}

const marked = (mark: Line[0], lines: string[]) => lines.map((text): Line => [mark, text]);

/**
 * Myers' algorithm, whose cost grows with the number of edits and not with the product of the lengths.
 *
 * `reached[edits][removals]` is how many lines of `before` a script can cover with that many edits, of which that many
 * are removals.
 */
function align(before: string[], after: string[]): Line[] {
  const reached: number[][] = [];
  const lastEdit = (edits: number, removals: number): ["-" | "+", number] => {
    const [byRemoval = -2, byAddition = -1] = [reached[edits - 1]?.[removals - 1], reached[edits - 1]?.[removals]];
    return byRemoval < byAddition ? ["+", Math.max(0, byAddition)] : ["-", byRemoval + 1];
  };
  const traceBack = (edits: number, removals: number) => {
    const lines: Line[] = [];
    for (; edits >= 0; edits--) {
      const [mark, start] = lastEdit(edits, removals);
      for (let i = reached[edits]?.[removals] ?? 0; i > start; i--) lines.push([" ", before[i - 1] ?? ""]);
      if (edits > 0)
        lines.push([mark, (mark === "-" ? before[start - 1] : after[start + edits - 2 * removals - 1]) ?? ""]);
      if (mark === "-") removals--;
    }
    return lines.reverse();
  };
  for (let edits = 0; edits <= EDITS_MAX && before.length > 0 && after.length > 0; edits++) {
    const row: number[] = [];
    reached.push(row);
    for (let removals = 0; removals <= edits; removals++) {
      const shift = edits - 2 * removals;
      let [, i] = lastEdit(edits, removals);
      while (i < before.length && before[i] === after[i + shift]) i++;
      row.push(i);
      if (i === before.length && i + shift === after.length) return traceBack(edits, removals);
    }
  }
  return [...marked("-", before), ...marked("+", after)];
}
