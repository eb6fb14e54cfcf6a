// Keys and values are arbitrary bytes. These functions convert them to and from text without loss.

/** A string with one character per byte, as `atob` returns it. */
export type Bytes = string;

export const toArray = (bytes: Bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
export const fromText = (text: string): Bytes =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

const hex = (byte: string) => byte.charCodeAt(0).toString(16).padStart(2, "0");
export const fromDigits = (digits: string) => String.fromCharCode(parseInt(digits, 16));
const escapeAll = (bytes: Bytes) => bytes.replace(/[^]/g, (byte) => "\\x" + hex(byte));

/** Decodes UTF-8, or returns nothing if it is invalid. */
export function toText(bytes: Bytes): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

/** Writes invisible characters, which could make one name look like another, as `\xNN`. */
export const visible = (text: string) => text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (char) => escapeAll(fromText(char)));

/** Returns a key as one line of text. Backslashes and bytes that are not visible text become `\xNN`. */
export function showKey(key: Bytes): string {
  const escaped = key.replace(/\\/g, escapeAll);
  return visible(toText(escaped) ?? escaped.replace(/[^ -~]/g, escapeAll));
}

/** Replaces each `\xNN` with its byte. */
export const unescapeKey = (bytes: Bytes): Bytes =>
  bytes.replace(/\\x([0-9a-f]{2})/gi, (_, digits) => fromDigits(digits));

/** The inverse of `showKey`. */
export const parseKey = (text: string) => unescapeKey(fromText(text));

const rows = (bytes: Bytes) => Array.from(bytes.match(/[^]{1,16}/g) ?? []);

export const toHex = (bytes: Bytes) =>
  rows(bytes)
    .map((row) => Array.from(row, hex).join(" "))
    .join("\n");

export function fromHex(text: string): Bytes {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error("Expected pairs of hexadecimal digits.");
  return digits.replace(/../g, fromDigits);
}

export function hexDump(bytes: Bytes): string {
  const offset = (row: number) => (16 * row).toString(16).padStart(6, "0");
  return rows(bytes)
    .map((row, at) => `${offset(at)}  ${toHex(row).padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`)
    .join("\n");
}
