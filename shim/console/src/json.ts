// Checks JSON, and changes its white space. Parsing and printing would round large numbers, drop duplicate names and
// rewrite escapes, so tokens are only ever copied.

import { createScanner } from "jsonc-parser";

/** Indentation makes the text grow with the square of the depth. */
const DEPTH_MAX = 50;

/** Returns why a text is not JSON, if it is not. */
export function jsonError(text: string): string | undefined {
  try {
    JSON.parse(text);
  } catch (error) {
    return (error as Error).message;
  }
}

/** Returns whether a text is a JSON object or array. */
export const isJson = (text: string) => /^\s*[[{]/.test(text) && !jsonError(text);

/** Returns whether a text starts as JSON does, and not as a template or a section of an INI file. */
export const looksLikeJson = (text: string) => /^\s*(\{(?![{%])|\[\s*([[{"\d-]|$))/.test(text);

function tokens(json: string): string[] {
  const [scanner, found] = [createScanner(json, true), [] as string[]];
  for (scanner.scan(); scanner.getTokenOffset() < json.length; scanner.scan())
    found.push(json.slice(scanner.getTokenOffset(), scanner.getPosition()));
  return found;
}

/** Returns the white space at the end of a text. */
export const ending = (text: string) => text.slice(text.trimEnd().length);

/** Indents valid JSON, unless it is too deep. */
export function indent(json: string): string {
  let [text, depth, previous] = ["", 0, ""];
  for (const token of tokens(json)) {
    const [opened, closes] = [previous === "{" || previous === "[", token === "}" || token === "]"];
    depth += Number(opened) - Number(closes);
    if (depth > DEPTH_MAX) return json;
    if (opened !== closes || previous === ",") text += "\n" + "  ".repeat(depth);
    text += token === ":" ? ": " : token;
    previous = token;
  }
  return text;
}

/** Puts valid JSON on one line. Like `model`, it has spaces after colons and commas or not, and a final newline. */
export function oneLine(json: string, model: string): string {
  const compact = tokens(model).join("");
  const space = compact === model.trim() ? "" : " ";
  const spaced = tokens(json).map((token) => (token === ":" || token === "," ? token + space : token));
  return spaced.join("") + ending(model);
}
