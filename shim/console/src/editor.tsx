// Confirms a write and makes it by compare-and-put. A conflict keeps the draft, and shows what it would overwrite.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { type KeyValue, UnknownOutcome, compareAndWrite } from "./api";
import { type Bytes, parseKey, showKey } from "./bytes";
import { type Editable, brokenJson, editable } from "./editable";
import { ending, indent, isJson, looksLikeJson } from "./json";
import { kept } from "./kept";
import { Alert, EscapeHint, submit } from "./ui";
import { Change } from "./value";

export interface Draft {
  action: "Create" | "Save" | "Restore" | "Delete";
  /** The key, or the start of a new one. */
  name: Bytes;
  /** The version that the user saw, unless the key did not exist. */
  base?: KeyValue;
  value: Bytes;
  /** The lease of the version that is restored. */
  lease?: string;
  /** The rest is set on a draft that is kept. */
  fields?: Fields;
  mayApply?: boolean;
}

/** What the user has entered. */
interface Fields {
  key: string;
  text: string;
  keepsIndentation: boolean;
}

interface Conflict {
  key: Bytes;
  current?: KeyValue;
  value: Bytes;
  /** Whether an earlier write was not confirmed. */
  mayApply: boolean;
}

interface Props {
  /** The link that opens this editor again. */
  link: string;
  draft: Draft;
  /** Gets the key if it was written. */
  onClose: (key?: Bytes) => void;
}

/** Holds the fields of a draft and makes its writes. It is kept from the first input or write until it is closed. */
function useDraft({ link, draft, onClose }: Props, text: string) {
  const [fields, setFields] = useState(draft.fields ?? { key: showKey(draft.name), text, keepsIndentation: false });
  const [lastConflict, setConflict] = useState<Conflict>();
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  // A later failure says nothing about an earlier write, so this is never reset.
  const [mayApply, setMayApply] = useState(!!draft.mayApply);
  const isMounted = useRef(true);
  useLayoutEffect(() => () => void (isMounted.current = false), []);
  const key = parseKey(fields.key);
  const conflict = lastConflict?.key === key ? lastConflict : undefined;
  const { drafts } = kept;
  const keep = (change: Partial<Draft>) => drafts.set(link, { ...draft, fields, ...drafts.get(link), ...change });
  const enter = (change: Partial<Fields>) => {
    const entered = { ...fields, ...change };
    setFields(entered);
    keep({ fields: entered });
  };
  const close = (written?: Bytes) => {
    // A user who has left and come back during the write may have typed on.
    if (isMounted.current || drafts.get(link)?.fields === fields) drafts.delete(link);
    if (isMounted.current) onClose(written);
  };
  const write = async (value: Bytes) => {
    setBusy(true);
    setError("");
    // The user may leave before the response comes.
    keep({ mayApply: true });
    try {
      const base = conflict ? conflict.current : draft.base;
      const { succeeded, current } = await compareAndWrite(key, base, draft.action === "Delete" ? null : value);
      if (succeeded) return close(key);
      setConflict({ key, current, value, mayApply });
      keep({ mayApply });
    } catch (error) {
      setError((error as Error).message);
      if (error instanceof UnknownOutcome) setMayApply(true);
      else keep({ mayApply });
    }
    setBusy(false);
  };
  return { fields, enter, write, close, conflict, error, setError, isBusy, mayApply };
}

export function Editor(props: Props) {
  const { draft } = props;
  const typed = useMemo(() => (["Create", "Save"].includes(draft.action) ? editable(draft.value) : undefined), []);
  const { fields, enter, write, close, conflict, error, setError, isBusy, mayApply } = useDraft(
    props,
    typed?.text ?? "",
  );
  const [broken, setBroken] = useState<{ fields: Fields; value: Bytes; why: string }>();
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => form.current!.querySelector<HTMLElement>("input, textarea, [type=button]")!.focus(), []);
  // A warning must not appear below the window.
  useLayoutEffect(() => {
    if (error || broken || conflict) form.current!.lastElementChild!.scrollIntoView({ block: "nearest" });
  }, [error, broken, conflict]);
  const base = conflict ? conflict.current : draft.base;
  const losesLease =
    draft.action !== "Delete" && (draft.lease ?? draft.base?.lease) && !base?.lease && !base?.isUnreadable;
  const parse = () => {
    try {
      return typed ? typed.toValue(fields.text, fields.keepsIndentation) : draft.value;
    } catch (error) {
      return error as Error;
    }
  };
  const check = () => {
    const value = parse();
    if (value instanceof Error) return setError(value.message);
    // The user has already confirmed a value that met a conflict.
    const why = value !== conflict?.value && brokenJson(draft.value, value);
    if (why) setBroken({ fields, value, why });
    else write(value);
  };
  const isBroken = broken?.fields === fields;
  return (
    <form ref={form} class="stack" onSubmit={submit(check)}>
      {/* The fields are read-only during a write, which closes them. */}
      {draft.action === "Create" && (
        <>
          <label>
            Key
            <input
              class="mono"
              value={fields.key}
              onInput={(event) => enter({ key: event.currentTarget.value })}
              readOnly={isBusy}
              required
            />
          </label>
          <EscapeHint text={fields.key} />
        </>
      )}
      {typed && <ValueField editable={typed} fields={fields} enter={enter} isBusy={isBusy} />}
      {conflict && <ConflictNotice conflict={conflict} value={parse()} isLatest={!error} />}
      {!conflict && !typed && <Change from={base} to={draft.value} />}
      {losesLease && <Alert>This key had a lease. It will be written without one, and will never expire.</Alert>}
      {isBroken && <Alert>This is not valid JSON, so it was not saved. {broken.why}</Alert>}
      <Alert>{mayApply && (error || !conflict) ? <Unconfirmed action={draft.action} error={error} /> : error}</Alert>
      <div class="row">
        <button class="primary" disabled={isBusy || !!conflict}>
          {draft.action}
        </button>
        <button type="button" disabled={isBusy} onClick={() => close()}>
          Cancel
        </button>
        {conflict && (
          <button class="bad" disabled={isBusy}>
            {draft.action} anyway
          </button>
        )}
        <span class="grow" />
        {isBroken && (
          <button type="button" class="bad" onClick={() => (setBroken(undefined), write(broken.value))}>
            Save invalid JSON
          </button>
        )}
      </div>
    </form>
  );
}

interface ValueFieldProps {
  editable: Editable;
  fields: Fields;
  enter: (change: Partial<Fields>) => void;
  isBusy: boolean;
}

function ValueField({
  editable: { isHex, isIndented },
  fields: { text, keepsIndentation },
  enter,
  isBusy,
}: ValueFieldProps) {
  const indented = useMemo(() => (!isHex && isJson(text) ? indent(text).trimEnd() + ending(text) : text), [text]);
  return (
    <>
      <label>
        {isHex ? "New value, in hexadecimal" : "New value"}
        <textarea
          class={isHex ? "mono dump" : "mono"}
          rows={12}
          spellcheck={false}
          readOnly={isBusy}
          value={text}
          onInput={(event) => enter({ text: event.currentTarget.value })}
        />
      </label>
      {!isHex && (isIndented || looksLikeJson(text)) && (
        <div class="row">
          <button type="button" disabled={isBusy || indented === text} onClick={() => enter({ text: indented })}>
            Indent JSON
          </button>
          {isIndented && (
            <label class="row">
              <input
                type="checkbox"
                checked={keepsIndentation}
                disabled={isBusy}
                onChange={(event) => enter({ keepsIndentation: event.currentTarget.checked })}
              />
              Store the indentation <span class="muted">(otherwise valid JSON stays on one line)</span>
            </label>
          )}
        </div>
      )}
    </>
  );
}

/** Links to each kept draft but the one that is open. */
export function OtherDrafts({ open }: { open?: string }) {
  const others = Array.from(kept.drafts).filter(([link]) => link !== open);
  if (!others.length) return null;
  return (
    <p class="notice warning row" role="status" aria-label="Drafts">
      Unfinished edits:
      {others.map(([link, { fields, mayApply }]) => (
        <a class="mono" href={link}>
          {fields?.key || "a new key"}
          {mayApply && " (sent, but not confirmed)"}
        </a>
      ))}
    </p>
  );
}

const Unconfirmed = ({ action, error }: { action: string; error: string }) => (
  <>
    <b>This {action.toLowerCase()} was not confirmed, and may still apply.</b> It may also have applied already. Trying
    again is safe; cancelling does not undo it. {error && `The last error: ${error}`}
  </>
);

/** `value` is what the fields hold now, or why they hold no value. */
function ConflictNotice({
  conflict,
  value,
  isLatest,
}: {
  conflict: Conflict;
  value: Bytes | Error;
  isLatest: boolean;
}) {
  const { current, mayApply } = conflict;
  const outcome = mayApply
    ? "Your unconfirmed attempt may have been applied; this one was not."
    : "Nothing was changed.";
  return (
    <>
      <Alert>
        Conflict: the key was {current ? `written at revision ${current.mod_revision}` : "deleted"}.{" "}
        {isLatest && outcome} Your write would now make this difference:
      </Alert>
      {value instanceof Error ? <p class="empty">{value.message}</p> : <Change from={current} to={value} />}
    </>
  );
}
