// Calls to the member. The token stays in this tab's session storage, which no browser sends by itself.

import { useLayoutEffect, useState } from "preact/hooks";

import type { Bytes } from "./bytes";

export interface Client {
  user: string;
  address: string | null;
}

/** As the JSON gateway encodes it: bytes in base64, integers as strings, and no default values. */
export interface KeyValue {
  key: string;
  value?: string;
  mod_revision: string;
  lease?: string;
  /** Set by `get` if the member cannot read the value. The lease is then unknown, too. */
  isUnreadable?: true;
}
export interface WatchResponse {
  header: { revision: string };
  watch_id: string;
  created?: true;
  compact_revision?: string;
  events?: { type?: "DELETE"; kv: KeyValue }[];
}
export interface KeyRange {
  key: string;
  range_end: string;
}

/** The reasons for which the member would refuse a write. */
export const READ_ONLY = {
  permission: "Read-only: you have no permission to write here.",
  standby: "Read-only: this cluster is a standby.",
  learner: "Read-only: this member is a learner. Open a voting member.",
};
export type ReadOnly = keyof typeof READ_ONLY | null;

const TIMEOUT_MS = 15_000;
const SESSION_ENDED = /invalid auth token|revision of auth store is old|user name is empty/;
/** Replaces a token that has ended. Without a token, the browser's certificate would silently take over the session. */
const ENDED_TOKEN = "ended";
/** The gRPC codes Cancelled, DeadlineExceeded, Internal and Unavailable. */
const UNKNOWN_OUTCOME_CODES = [1, 4, 13, 14];

/** The failure of a call that the member may have executed, or may still execute (contract, section 2). */
export class UnknownOutcome extends Error {}

const explain = (message: string) =>
  /not supported for learner/.test(message)
    ? "This member is a learner, which only serves reads. Open a voting member."
    : message.replace(/^rpc error: .* desc = /, "");

function noResponse(error: Error): never {
  throw new UnknownOutcome(
    error.name === "TimeoutError" ? "This member does not respond in time." : "This member does not respond.",
  );
}

/** Stores or forgets the token, and has the page check its session. */
export function setToken(token?: string) {
  if (token) sessionStorage.setItem("token", token);
  else sessionStorage.removeItem("token");
  dispatchEvent(new Event("session"));
}

export const SUSPENDED = "The session was interrupted.";
let isSuspended = false;

/** Holds back the calls of a page whose session has ended. Each would be refused and audited. */
export function setSuspended(suspended: boolean) {
  isSuspended = suspended;
}

async function post(path: string, body: string, signal: AbortSignal): Promise<Response> {
  if (isSuspended && !["session", "v3/auth/authenticate"].includes(path)) throw new Error(SUSPENDED);
  const token = sessionStorage.getItem("token");
  const headers = { "Detcd-Console": "1", ...(token && { Authorization: token }) };
  const response = await fetch(`api/${path}`, { method: "POST", headers, body, signal }).catch(noResponse);
  if (response.ok) return response;
  const failure = await response.json().catch(() => ({}));
  // A stream wraps its error. One without a code comes from a proxy.
  const { code, message = `HTTP status ${response.status}` } = failure.error ?? failure;
  if (SESSION_ENDED.test(message) && token === sessionStorage.getItem("token")) setToken(token ? ENDED_TOKEN : "");
  const isUnknown = code ? UNKNOWN_OUTCOME_CODES.includes(code) : response.status >= 500;
  throw new (isUnknown ? UnknownOutcome : Error)(explain(message));
}

export async function call<T>(path: string, request: object = {}, timeoutMs = TIMEOUT_MS): Promise<T> {
  return (await post(path, JSON.stringify(request), AbortSignal.timeout(timeoutMs))).json().catch(noResponse);
}

/** Reads a key from this member's own state, so that it works without a quorum. */
export async function get(key: Bytes, revision: number): Promise<KeyValue | undefined> {
  const request = { key: btoa(key), revision, serializable: true };
  const range = async (keys_only: boolean) =>
    (await call<{ kvs?: KeyValue[] }>("v3/kv/range", { ...request, keys_only })).kvs?.[0];
  try {
    return await range(false);
  } catch (error) {
    // The response for a large damaged value is cut off, and has no message.
    if (!(error instanceof UnknownOutcome)) throw error;
    const kv = await range(true);
    return kv && { ...kv, isUnreadable: true };
  }
}

/** Puts a value, or deletes the key for `null`, only if the key is still at `base`. A put keeps its lease, if any. */
export async function compareAndWrite(name: Bytes, base: KeyValue | undefined, value: Bytes | null) {
  const key = btoa(name);
  const response = await call<{ succeeded?: true; responses: { response_range?: { kvs?: KeyValue[] } }[] }>(
    "v3/kv/txn",
    {
      compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: base?.mod_revision ?? "0" }],
      success: [
        value === null
          ? { request_delete_range: { key } }
          : { request_put: { key, value: btoa(value), ignore_lease: !!base } },
      ],
      failure: [{ request_range: { key } }],
    },
  );
  const current = response.responses[0].response_range?.kvs?.[0];
  // An earlier attempt may have got there, also one that the browser repeated by itself after losing the connection.
  const isAlreadySo =
    value === null ? !current : !!current && atob(current.value ?? "") === value && current.lease === base?.lease;
  return { succeeded: !!response.succeeded || isAlreadySo, current };
}

/** Creates watchers, and yields each response with its size. A cancellation throws, unless it is for a compaction. */
export async function* watch(requests: object[], signal: AbortSignal): AsyncGenerator<[WatchResponse, number]> {
  const body = requests.map((create_request) => JSON.stringify({ create_request })).join("\n");
  const reader = (await post("v3/watch", body, signal)).body!.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; !(chunk = await reader.read().catch(noResponse)).done;) {
      const lines = chunk.value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop()!;
      for (const line of lines) {
        const { result, error } = JSON.parse(line);
        if (error || (result.canceled && !result.compact_revision))
          throw new Error(explain(error?.message ?? result.cancel_reason ?? "The watch was cancelled."));
        yield [result, line.length];
      }
    }
  } finally {
    // A stream that has failed rejects this with its error.
    reader.cancel().catch(() => {});
  }
}

export interface Polled<T> {
  data?: T;
  error?: string;
}

/** Loads now, when `inputs` change, and at intervals while the tab is visible. An error keeps the last data. */
export function usePoll<T>(load: () => Promise<T>, intervalMs: number | null, inputs: unknown[] = []): Polled<T> {
  const [state, setState] = useState<Polled<T>>({});
  useLayoutEffect(() => {
    let [isActive, timer] = [true, 0];
    const poll = async () => {
      const result: Polled<T> = await load().then(
        (data) => ({ data }),
        (error: Error) => ({ error: error.message }),
      );
      if (!isActive) return;
      setState(({ data }) => ({ data, ...result }));
      if (intervalMs || result.error) wait();
    };
    const wait = () => {
      timer = window.setTimeout(() => (document.hidden ? wait() : poll()), intervalMs ?? 2000);
    };
    poll();
    return () => {
      isActive = false;
      clearTimeout(timer);
    };
  }, inputs);
  return state;
}

/** Calls `listener` for an event of the window while the component is mounted. */
export function useWindowEvent(name: string, listener: (event: Event) => void) {
  useLayoutEffect(() => {
    addEventListener(name, listener);
    return () => removeEventListener(name, listener);
  }, []);
}
