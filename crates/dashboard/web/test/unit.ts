import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { parse, quote, show } from "../src/bytes";
import { decode } from "../src/decode";
import { diff, fold } from "../src/diff";

test("keys survive display and the shell", () => {
  for (const key of ["it's $HOME", "a b", "\\x41", "\\\n", "\xff\xe4\xb8\xad", "\xe2\x80\xae"]) {
    assert.equal(parse(show(key)), key);
    assert.equal(execFileSync("bash", ["-c", `printf %s ${quote(key)}`], { encoding: "latin1" }), key);
  }
});

test("values are decoded without rounding", () => {
  assert.equal(decode('{"a,":12345678901234567891}').text, '{\n  "a,": 12345678901234567891\n}');
  assert.equal(decode("\x08\x96\x01").text, "1: 150");
  assert.equal(decode("\x08\x96").format, "hex");
});

test("a diff of seeded random texts yields both texts with the fewest edits", () => {
  let seed = 1;
  const random = (limit: number) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % limit;
  };
  const text = () => Array.from({ length: random(9) }, () => `${random(3)}`);
  const common = ([a, ...restA]: string[], [b, ...restB]: string[]): number => {
    if (a === undefined || b === undefined) return 0;
    return a === b ? 1 + common(restA, restB) : Math.max(common(restA, [b, ...restB]), common([a, ...restA], restB));
  };
  for (let round = 0; round < 2000; round++) {
    const [before, after] = [text(), text()];
    const lines = diff(before, after);
    const side = (marks: string) => lines.filter(([mark]) => marks.includes(mark)).map(([, line]) => line);
    assert.deepEqual([side(" -"), side(" +"), side(" ").length], [before, after, common(before, after)]);
    assert.doesNotMatch(lines.map(([mark]) => mark).join(""), /\+-/);
  }
});

test("folding counts characters and never splits one", () => {
  const [same, context] = ["😀".repeat(500), "😀".repeat(100)];
  assert.deepEqual(fold(diff([`${same}a${same}`], [`${same}b${same}`])), [
    ["-", [400, `${context}a${context}`, 400]],
    ["+", [400, `${context}b${context}`, 400]],
  ]);
});

test("a diff keeps common lines", () => {
  assert.equal(
    diff([..."abcde"], [..."axcye"])
      .flat()
      .join(""),
    " a-b+x c-d+y e",
  );
});
