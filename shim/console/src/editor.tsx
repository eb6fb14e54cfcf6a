// Confirms a write and makes it by compare-and-put. A conflict keeps the draft, and shows what it would overwrite.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { type KeyValue, UnknownOutcome, compareAndWrite } from "./api";
import { type Bytes, parseKey, showKey } from "./bytes";
import { type Editable, brokenJson, editable } from "./editable";
import { ending, indent, isJson, looksLikeJson } from "./json";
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

interface Conflict {
  key: Bytes;
  current?: KeyValue;
  value: Bytes;
  /** Whether an earlier write was not confirmed. */
  mayApply: boolean;
}

/** Makes the writes of one draft, and keeps what became of them. */
function useWrite(draft: Draft, onWritten: (key: Bytes) => void) {
  const [conflict, setConflict] = useState<Conflict>();
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  // A later failure says nothing about an earlier write, so this is never reset.
  const [mayApply, setMayApply] = useState(false);
  const write = async (key: Bytes, value: Bytes) => {
    setBusy(true);
    setError("");
    try {
      const base = conflict?.key === key ? conflict.current : draft.base;
      const { succeeded, current } = await compareAndWrite(key, base, draft.action === "Delete" ? null : value);
      if (succeeded) onWritten(key);
      else setConflict({ key, current, value, mayApply });
    } catch (error) {
      setError((error as Error).message);
      if (error instanceof UnknownOutcome) setMayApply(true);
    }
    setBusy(false);
  };
  return { write, conflict, error, setError, isBusy, mayApply };
}

/** `onClose` gets the key if it was written. */
export function Editor({ name, draft, onClose }: { name: Bytes; draft: Draft; onClose: (key?: Bytes) => void }) {
  const { write, conflict, error, setError, isBusy, mayApply } = useWrite(draft, onClose);
  const [broken, setBroken] = useState<{ key: Bytes; value: Bytes; why: string }>();
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => form.current!.querySelector<HTMLElement>("input, textarea, [type=button]")!.focus(), []);
  // A warning must not appear below the window.
  useLayoutEffect(() => {
    if (error || broken || conflict) form.current!.lastElementChild!.scrollIntoView({ block: "nearest" });
  }, [error, broken, conflict]);
  const typed = useMemo(() => ["Create", "Save"].includes(draft.action) && editable(draft.value), []);
  const losesLease =
    draft.action !== "Delete" &&
    (draft.lease ?? draft.base?.lease) &&
    !(conflict ? conflict.current : draft.base)?.lease;
  const check = (fields: Record<string, string>) => {
    try {
      const key = draft.action === "Create" ? parseKey(fields.key) : name;
      const value = typed ? typed.toValue(form.current!.querySelector("textarea")!.value, !!fields.keep) : draft.value;
      // The user has already confirmed a value that met a conflict.
      const why = value !== conflict?.value && brokenJson(draft.value, value);
      if (why) setBroken({ key, value, why });
      else write(key, value);
    } catch (error) {
      setError((error as Error).message);
    }
  };
  return (
    <form ref={form} class="stack" onSubmit={submit(check)} onInput={() => setBroken(undefined)}>
      {draft.action === "Create" && (
        <label>
          Key
          <input class="mono" name="key" defaultValue={showKey(name)} required />
        </label>
      )}
      {typed && <ValueField {...typed} />}
      {conflict && <ConflictNotice {...conflict} isLatest={!error} />}
      {!conflict && !typed && <Diff from={atob(draft.base?.value ?? "")} to={draft.value} />}
      {losesLease && <Alert>This key had a lease. It will be written without one, and will never expire.</Alert>}
      {broken && <Alert>This is not valid JSON, so it was not saved. {broken.why}</Alert>}
      <Alert>{mayApply && (error || !conflict) ? <Unconfirmed action={draft.action} error={error} /> : error}</Alert>
      <div class="row">
        {/* Each button has its own place, so that a double click cannot confirm a warning. */}
        <button class="primary" disabled={isBusy || !!conflict}>
          {draft.action}
        </button>
        <button type="button" disabled={isBusy} onClick={() => onClose()}>
          Cancel
        </button>
        {conflict && (
          <button class="bad" disabled={isBusy}>
            {draft.action} anyway
          </button>
        )}
        <span class="grow" />
        {broken && (
          <button type="button" class="bad" onClick={() => (setBroken(undefined), write(broken.key, broken.value))}>
            Save invalid JSON
          </button>
        )}
      </div>
    </form>
  );
}

function ValueField({ text: initial, isHex, isIndented }: Editable) {
  const [text, setText] = useState(initial);
  const indented = useMemo(() => (!isHex && isJson(text) ? indent(text).trimEnd() + ending(text) : text), [text]);
  return (
    <>
      <label>
        {isHex ? "New value, in hexadecimal" : "New value"}
        <textarea
          class="mono"
          rows={12}
          spellcheck={false}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </label>
      {!isHex && (isIndented || looksLikeJson(text)) && (
        <div class="row">
          <button type="button" disabled={indented === text} onClick={() => setText(indented)}>
            Indent JSON
          </button>
          {isIndented && (
            <label class="row">
              <input type="checkbox" name="keep" />
              Store the indentation <span class="muted">(otherwise valid JSON stays on one line)</span>
            </label>
          )}
        </div>
      )}
    </>
  );
}

const Unconfirmed = ({ action, error }: { action: string; error: string }) => (
  <>
    <b>This {action.toLowerCase()} was not confirmed, and may still apply.</b> It may also have applied already. Trying
    again is safe; cancelling does not undo it. {error && `The last error: ${error}`}
  </>
);

function ConflictNotice({ current, value, mayApply, isLatest }: Conflict & { isLatest: boolean }) {
  const outcome = mayApply
    ? "Your unconfirmed attempt may have been applied; this one was not."
    : "Nothing was changed.";
  return (
    <>
      <Alert>
        Conflict: the key was {current ? `written at revision ${current.mod_revision}` : "deleted"}.{" "}
        {isLatest && outcome} Your write would now make this difference:
      </Alert>
      <Diff from={atob(current?.value ?? "")} to={value} />
    </>
  );
}
