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

/** Returns a key as one line of text: as it is if that parses as the key, and otherwise with `\xNN`. */
export function showKey(key: Bytes): string {
  const text = toText(key);
  if (text !== undefined && visible(text) === text && !hasEscapes(text)) return text;
  const escaped = key.replace(/\\/g, escapeAll);
  return visible(toText(escaped) ?? escaped.replace(/[^ -~]/g, escapeAll));
}

/** Returns whether there are backslashes, and each begins the `\xNN` of a backslash or a byte beyond visible ASCII. */
export const hasEscapes = (text: string) =>
  text.includes("\\") && !/\\(?!x(5[cC]|7[fF]|[0189a-fA-F][\da-fA-F]))/.test(text);

/** Replaces each `\xNN` with its byte, unless some backslash shows that they are meant as typed, as in `C:\dir\x86`. */
export const unescapeKey = (bytes: Bytes): Bytes =>
  hasEscapes(bytes) ? bytes.replace(/\\x(..)/g, (_, digits) => fromDigits(digits)) : bytes;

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
