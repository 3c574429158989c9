import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { parse, quote, show } from "../src/bytes";
import { decode } from "../src/decode";
import { diff } from "../src/diff";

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

test("a diff keeps common lines", () => {
  assert.equal(
    diff([..."abcde"], [..."axcye"])
      .flat()
      .join(""),
    " a-b+x c-d+y e",
  );
});
