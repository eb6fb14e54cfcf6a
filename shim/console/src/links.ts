// The links between pages, as `#page?field=value`. Keys are written as they are shown, so people can type them.

import { type Bytes, fromDigits, fromText, showKey, unescapeKey } from "./bytes";

export type Query = Partial<Record<"prefix" | "from" | "key" | "new" | "lease" | "lock" | "locks", Bytes>>;

export function href(page: string, query: Query = {}) {
  const encode = (value: Bytes) => encodeURIComponent(showKey(value)).replaceAll("%2F", "/");
  const fields = Object.entries(query).map(([name, value]) => `${name}=${encode(value)}`);
  return `#${page}?${fields.join("&")}`;
}

export const keyHref = (key: Bytes) => href("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });

export const newKeyHref = (prefix: Bytes) => href("keys", { prefix, new: "" });

/** The inverse of `href`. It also accepts `+`, `?`, `#`, `=` and `&` as they are in a typed name. */
export function parseHref(hash: string): { page: string; query: Query } {
  const [, page, fields] = /^#?([^?]*)\??(.*)/s.exec(hash)!;
  // Only a program escapes slashes. If it encodes as forms do, it writes a space as a plus sign.
  const spaced = fields.includes("%2F") ? fields.replaceAll("+", " ") : fields;
  const decode = (value: string) =>
    unescapeKey(fromText(value).replace(/%([0-9a-f]{2})/gi, (_, digits) => fromDigits(digits)));
  const entries = spaced.split(/&(?=(?:prefix|from|key|new|lease|locks?)(?:[=&]|$))/).map((field) => {
    const [name, ...value] = field.split("=");
    return [name, decode(value.join("="))];
  });
  return { page, query: Object.fromEntries(entries) };
}
