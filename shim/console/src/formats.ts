// Recognizes the format of a value, and makes it readable.

import { PbfReader } from "pbf";

import { type Bytes, hexDump, toArray, toText, visible } from "./bytes";
import { indent, isJson } from "./json";

export interface Readable {
  format: "JSON" | "YAML" | "text" | "binary" | "Kubernetes";
  text: string;
}

export function readable(value: Bytes): Readable {
  const object = value.startsWith("k8s\0") && kubernetes(value);
  if (object) return { format: "Kubernetes", text: object };
  const text = toText(value);
  if (text === undefined || /[^\P{Cc}\t\r\n]/u.test(text)) return { format: "binary", text: hexDump(value) };
  if (isJson(text)) return { format: "JSON", text: indent(text) };
  return { format: /^(---$|[\w.-]+:( |$))/m.test(text) ? "YAML" : "text", text };
}

type Message = Uint8Array | undefined;

/** Returns each occurrence of a field in a protobuf message. */
function field<T>(message: Message, number: number, read: (reader: PbfReader) => T): T[] {
  const [found, reader] = [[] as T[], new PbfReader(message ?? new Uint8Array())];
  reader.readFields((tag) => void (tag === number && found.push(read(reader))), null);
  if (reader.pos !== reader.length) throw new Error("truncated message");
  return found;
}

const messages = (message: Message, number: number) => field(message, number, (reader) => reader.readBytes());
const strings = (message: Message, number: number) => field(message, number, (reader) => visible(reader.readString()));
const integers = (message: Message, number: number) => field(message, number, (reader) => reader.readVarint());

/** Describes a `runtime.Unknown` and the `ObjectMeta` in it. The rest of the object depends on its kind. */
function kubernetes(value: Bytes): string | undefined {
  try {
    const envelope = toArray(value.slice(4));
    const [type] = messages(envelope, 1);
    const [meta] = messages(messages(envelope, 2)[0], 1);
    const scalar = (name: string, values: unknown[]) => values.filter(Boolean).map((value) => `  ${name}: ${value}`);
    const time = (number: number) => integers(messages(meta, number)[0], 1).map((s) => new Date(s * 1e3).toISOString());
    const list = (name: string, items: string[]) =>
      items.length ? [`  ${name}:`, ...items.map((item) => `    ${item}`)] : [];
    const pairs = (number: number) => messages(meta, number).map((pair) => `${strings(pair, 1)}: ${strings(pair, 2)}`);
    if (!strings(type, 2)[0]) return undefined;
    return [
      `apiVersion: ${strings(type, 1)}`,
      `kind: ${strings(type, 2)}`,
      "metadata:",
      ...scalar("name", strings(meta, 1)),
      ...scalar("generateName", strings(meta, 2)),
      ...scalar("namespace", strings(meta, 3)),
      ...scalar("uid", strings(meta, 5)),
      ...scalar("generation", integers(meta, 7)),
      ...scalar("creationTimestamp", time(8)),
      ...scalar("deletionTimestamp", time(9)),
      ...list("labels", pairs(11)),
      ...list("annotations", pairs(12)),
      ...list(
        "ownerReferences",
        messages(meta, 13).map((owner) => `- ${strings(owner, 1)}/${strings(owner, 3)}`),
      ),
      ...list(
        "finalizers",
        strings(meta, 14).map((name) => `- ${name}`),
      ),
      "",
      "# The whole object, in protobuf:",
      hexDump(value),
    ].join("\n");
  } catch {
    return undefined;
  }
}
