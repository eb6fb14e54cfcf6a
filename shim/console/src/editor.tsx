// Confirms a write and makes it by compare-and-put. A conflict keeps the draft, and shows what it would overwrite.

import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { type KeyValue, compareAndWrite } from "./api";
import { type Bytes, fromHex, fromText, parseKey, showKey, toHex, toText } from "./bytes";
import { Alert, submit } from "./ui";
import { Diff } from "./value";

export interface Draft {
  action: "Create" | "Save" | "Restore" | "Delete";
  /** The version that the user saw, unless the key did not exist. */
  base?: KeyValue;
  value: Bytes;
  /** The lease of the version that is restored. */
  lease?: string;
}

/** `onClose` gets the key if it was written. */
export function Editor({ name, draft, onClose }: { name: Bytes; draft: Draft; onClose: (key?: Bytes) => void }) {
  const [conflict, setConflict] = useState<{ key: Bytes; current?: KeyValue; value: Bytes }>();
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => form.current!.querySelector<HTMLElement>("input, textarea, [type=button]")!.focus(), []);
  const isTyped = draft.action === "Create" || draft.action === "Save";
  const text = toText(draft.value);
  // A text area would also change carriage returns.
  const isHex = text === undefined || /[^\P{Cc}\t\n]/u.test(text);
  const losesLease =
    draft.action !== "Delete" &&
    (draft.lease ?? draft.base?.lease) &&
    !(conflict ? conflict.current : draft.base)?.lease;
  const write = async (fields: Record<string, string>) => {
    setBusy(true);
    setError("");
    try {
      const key = draft.action === "Create" ? parseKey(fields.key) : name;
      const value = isTyped
        ? (isHex ? fromHex : fromText)(form.current!.querySelector("textarea")!.value)
        : draft.value;
      const base = conflict?.key === key ? conflict.current : draft.base;
      const { succeeded, current } = await compareAndWrite(key, base, draft.action === "Delete" ? null : value);
      if (succeeded) onClose(key);
      else setConflict({ key, current, value });
    } catch (error) {
      setError((error as Error).message);
    }
    setBusy(false);
  };
  return (
    <form ref={form} class="stack" onSubmit={submit(write)}>
      {draft.action === "Create" && (
        <label>
          Key
          <input class="mono" name="key" defaultValue={showKey(name)} required />
        </label>
      )}
      {isTyped && (
        <label>
          {isHex ? "New value, in hexadecimal" : "New value"}
          <textarea class="mono" rows={12} spellcheck={false} defaultValue={isHex ? toHex(draft.value) : text} />
        </label>
      )}
      {conflict ? (
        <>
          <Alert>
            Conflict: the key was{" "}
            {conflict.current ? `written at revision ${conflict.current.mod_revision}` : "deleted"}. Nothing was
            changed. Your write would now make this difference:
          </Alert>
          <Diff from={atob(conflict.current?.value ?? "")} to={conflict.value} />
        </>
      ) : (
        !isTyped && <Diff from={atob(draft.base?.value ?? "")} to={draft.value} />
      )}
      {losesLease && <Alert>This key had a lease. It will be written without one, and will never expire.</Alert>}
      <Alert>{error}</Alert>
      <div class="row">
        {/* Two buttons in two places, so that a double click cannot overwrite. */}
        <button class="primary" disabled={isBusy || !!conflict}>
          {draft.action}
        </button>
        <button type="button" onClick={() => onClose()}>
          Cancel
        </button>
        {conflict && (
          <button class="bad" disabled={isBusy}>
            {draft.action} anyway
          </button>
        )}
      </div>
    </form>
  );
}
