/** Beyond this many pairs of lines, the changed part is shown as replaced. */
const LINE_PAIRS_MAX = 1_000_000;

export type Line = [mark: " " | "-" | "+", text: string];

/** A line diff by the longest common subsequence. */
export function diff(before: string[], after: string[]): Line[] {
  let [head, tail] = [0, 0];
  const shorter = Math.min(before.length, after.length);
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  const middle = align(before.slice(head, before.length - tail), after.slice(head, after.length - tail));
  return [...marked(" ", before.slice(0, head)), ...middle, ...marked(" ", before.slice(before.length - tail))];
}

const marked = (mark: Line[0], lines: string[]) => lines.map((text): Line => [mark, text]);

function align(before: string[], after: string[]): Line[] {
  const lines: Line[] = [];
  let [i, j] = [0, 0];
  if (before.length * after.length <= LINE_PAIRS_MAX) {
    const width = after.length + 1;
    const table = new Uint16Array(before.length * width);
    const common = (a: number, b: number) => table[a * width + b] ?? 0;
    for (let a = before.length - 1; a >= 0; a--) {
      for (let b = after.length - 1; b >= 0; b--) {
        table[a * width + b] =
          before[a] === after[b] ? common(a + 1, b + 1) + 1 : Math.max(common(a + 1, b), common(a, b + 1));
      }
    }
    while (i < before.length && j < after.length) {
      const edit = common(i + 1, j) >= common(i, j + 1) ? "-" : "+";
      const mark = before[i] === after[j] ? " " : edit;
      lines.push([mark, (mark === "+" ? after[j] : before[i]) ?? ""]);
      if (mark !== "+") i++;
      if (mark !== "-") j++;
    }
  }
  return [...lines, ...marked("-", before.slice(i)), ...marked("+", after.slice(j))];
}
