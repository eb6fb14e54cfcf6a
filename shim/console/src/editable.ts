// Converts a value to the text in the editor, and back. A text that was not changed gives the same bytes.

import { type Bytes, fromHex, fromText, toHex, toText } from "./bytes";
import { indent, isJson, jsonError, looksLikeJson, oneLine } from "./json";

export interface Editable {
  text: string;
  isHex: boolean;
  /** Whether the value is JSON on one line, which `text` indents. */
  isIndented: boolean;
  /** Returns the value for an edited text. Valid JSON goes back on one line, unless `keepsIndentation`. */
  toValue: (edited: string, keepsIndentation?: boolean) => Bytes;
}

export function editable(value: Bytes): Editable {
  const stored = toText(value);
  // A text area drops carriage returns. They can be put back only if every line has one.
  const isCrLf = value.includes("\r\n") && !/(?<!\r)\n/.test(value);
  const original = isCrLf ? stored?.replaceAll("\r\n", "\n") : stored;
  if (original === undefined || /[^\P{Cc}\t\n]/u.test(original))
    return { text: toHex(value), isHex: true, isIndented: false, toValue: fromHex };
  const isIndented = isJson(original) && !original.trimEnd().includes("\n");
  const text = isIndented ? indent(original) : original;
  const toValue = (edited: string, keepsIndentation = false) => {
    if (isIndented && !keepsIndentation && !jsonError(edited))
      edited = edited === text ? original : oneLine(edited, original);
    return fromText(isCrLf ? edited.replaceAll("\n", "\r\n") : edited);
  };
  return { text, isHex: false, isIndented, toValue };
}

/** Returns what is wrong with a changed value that was JSON before, or is meant to be. */
export function brokenJson(before: Bytes, after: Bytes): string | undefined {
  const text = toText(after);
  if (before === after || !(isJson(toText(before) ?? "") || looksLikeJson(text ?? ""))) return undefined;
  return text === undefined ? "It is not UTF-8" : jsonError(text);
}
