// Recognizes the format of a value and renders it as text.
import { type Bytes, hex, show, utf8, visible } from "./bytes";

/** Deeper JSON is not indented further, and deeper protobuf is shown as bytes. */
const DEPTH_MAX = 16;

type Field = [number: bigint, value: bigint | Bytes];

export function decode(bytes: Bytes, isTruncated = false): { format: string; text: string } {
  const text = plainText(isTruncated ? bytes.replace(/[\xc0-\xff][\x80-\xbf]*$/, "") : bytes);
  if (text !== undefined) {
    const json = indentJson(text);
    return { format: json ? "JSON" : "UTF-8", text: visible(json ?? text, "\n\t") };
  }
  const fields = protobuf(bytes);
  return fields ? { format: "protobuf", text: printFields(fields, 0) } : { format: "hex", text: hexDump(bytes) };
}

function hexDump(bytes: Bytes): string {
  const rows = bytes.match(/.{1,16}/gs) ?? [];
  return rows.map((row) => `${Array.from(row, hex).join(" ").padEnd(49)}${row.replace(/[^ -~]/g, ".")}`).join("\n");
}

const plainText = (bytes: Bytes) => (/[^\t\n\r -\xff]/.test(bytes) ? undefined : utf8(bytes));

/** Works on tokens, because parsing would round large numbers. */
function indentJson(text: string): string | undefined {
  try {
    if (typeof JSON.parse(text) !== "object") return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = (change: number) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  };
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token.trim();
  });
}

function protobuf(bytes: Bytes): Field[] | undefined {
  let offset = 0;
  const take = (length: number) => {
    offset += length;
    return bytes.slice(offset - length, offset);
  };
  const varint = () => {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = take(1).charCodeAt(0) || 0;
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) break;
    }
    return value;
  };
  const fixed = (length: number) => BigInt(`0x0${Array.from(take(length), hex).reverse().join("")}`);
  const readers: Record<number, () => Field[1]> = {
    0: varint,
    1: () => fixed(8),
    2: () => take(Number(varint())),
    5: () => fixed(4),
  };
  const fields: Field[] = [];
  while (offset < bytes.length) {
    const tag = varint();
    const read = readers[Number(tag & 7n)];
    if (!read || tag < 8n || tag >> 32n) return undefined;
    fields.push([tag >> 3n, read()]);
  }
  return offset === bytes.length ? fields : undefined;
}

function printFields(fields: Field[], depth: number): string {
  const lines = fields.map(([number, value]) => {
    const label = `${"  ".repeat(depth)}${number}:`;
    if (typeof value === "bigint") return `${label} ${value}`;
    // A message that starts with field 1 starts with a line feed.
    const isText = !value.startsWith("\n") && plainText(value) !== undefined;
    const nested = !isText && depth < DEPTH_MAX && protobuf(value);
    return nested ? `${label}\n${printFields(nested, depth + 1)}` : `${label} "${show(value)}"`;
  });
  return lines.join("\n");
}
