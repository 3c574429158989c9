// Keys and values are bytes. This file turns them into text that is safe to show, type and paste into a shell.

/** One character per byte, as `atob` returns it. */
export type Bytes = string;

const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const toArray = (bytes: Bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
export const hex = (byte: Bytes) => byte.charCodeAt(0).toString(16).padStart(2, "0");
const fromText = (text: string): Bytes =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
const escapeAll = (bytes: Bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");

export function utf8(bytes: Bytes): string | undefined {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

/** Escapes control and direction characters, except those in `kept`. */
export const visible = (text: string, kept = "") =>
  text.replace(INVISIBLE, (it) => (kept.includes(it) ? it : escapeAll(fromText(it))));

/** One line of text, from which `parse` recovers the bytes. */
export function show(bytes: Bytes): string {
  const unambiguous = bytes.replace(/\\(?=x[0-9a-fA-F]{2})/g, escapeAll);
  return visible(unambiguous.replace(/[\x80-\xff][\x80-\xbf]*/g, (sequence) => utf8(sequence) ?? escapeAll(sequence)));
}

export const parse = (text: string): Bytes =>
  fromText(text).replace(/\\x([0-9a-fA-F]{2})/g, (_, digits) => String.fromCharCode(Number.parseInt(digits, 16)));
export const fromWire = (base64: string) => show(atob(base64));
export const toWire = (text: string) => btoa(parse(text));

/** One shell word. Arguments cannot contain NUL, so keys with one get no command. */
export function quote(bytes: Bytes): string | undefined {
  if (bytes.includes("\0")) return undefined;
  if (/^[\w/.:,@+-]+$/.test(bytes)) return bytes;
  const text = show(bytes);
  return /['\\]/.test(text) ? `$'${bytes.replace(/[^\w/.-]/g, escapeAll)}'` : `'${text}'`;
}
