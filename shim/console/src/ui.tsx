// The components and number formats that all pages share.

import type { ComponentChildren as Children } from "preact";

import type { Client, Polled } from "./api";
import { type Bytes, hasEscapes, showKey, visible } from "./bytes";
import { keyHref } from "./links";

type Maybe = number | null | undefined;

const round = (value: number) => Number(value.toPrecision(3));
const [whole, tenths] = [0, 1].map(
  (maximumFractionDigits) => new Intl.NumberFormat("en", { maximumFractionDigits, signDisplay: "negative" }),
);

export const number = (value: Maybe) => (value == null ? "–" : (Math.abs(value) < 10 ? tenths : whole).format(value));
export const signed = (value: number) => (value > 0 && number(value) !== "0" ? "+" : "") + number(value);
export const clock = (unixTime: number) => new Date(unixTime * 1e3).toTimeString().slice(0, 8);
export const dateTime = (unixTime: number) =>
  `${new Date(unixTime * 1e3).toDateString().slice(4, 10)}, ${clock(unixTime)}`;
export const userName = (name: string) => visible(name) || "(anonymous)";

export function size(bytes: Maybe): string {
  if (bytes == null) return "–";
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, round(bytes))) / 3));
  return `${round(Math.round(bytes) / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(seconds: Maybe): string {
  if (seconds == null) return "–";
  if (seconds > 0 && seconds < 1) return `${Number((seconds * 1e3).toPrecision(2))} ms`;
  return seconds < 120
    ? `${round(seconds)} s`
    : seconds < 7200
      ? `${number(seconds / 60)} min`
      : `${number(seconds / 3600)} h`;
}

export const KeyLink = ({ name }: { name: Bytes }) => (
  <a class="mono" href={keyHref(name)}>
    {showKey(name)}
  </a>
);
export const Badge = ({ tone, children }: { tone?: string; children: Children }) => (
  <span class={`badge ${tone ?? ""}`}>{children}</span>
);
export const Alert = ({ children }: { children: Children }) => (children ? <p role="alert">{children}</p> : null);

/** Says how a typed key is read, if it has something like an escape. */
export function EscapeHint({ text }: { text: string }) {
  const escape = /\\x[\da-f]{2}/i.exec(text)?.[0];
  if (!escape) return null;
  return (
    <p class="muted" role="status">
      {hasEscapes(text)
        ? `${escape} stands for one byte here. For a backslash, type \\x5c.`
        : `${escape} is taken as typed, because not every backslash begins the \\xNN of an invisible byte.`}
    </p>
  );
}

export function Who({ client }: { client: Client | null }) {
  return client ? (
    <span>
      <b>{userName(client.user)}</b> <span class="muted nowrap">{client.address ?? "unix socket"}</span>
    </span>
  ) : (
    <>–</>
  );
}

/** A figure with a bar for its share. */
export function Bar({ share, isHigh, children }: { share: number; isHigh?: boolean; children: Children }) {
  return (
    <span class={isHigh ? "bar high" : "bar"}>
      {children}
      <span>
        <span style={{ width: `${Math.min(1, share || 0) * 100}%` }} />
      </span>
    </span>
  );
}

export function Card({ title, note, children }: { title: string; note?: Children; children: Children }) {
  return (
    <section class="card" aria-label={title}>
      <header>
        <h2>{title}</h2>
        <span class="muted">{note}</span>
      </header>
      {children}
    </section>
  );
}

/** Renders polled data once it is there, dimmed while it cannot be refreshed. `isQuiet` omits the error. */
export function Loaded<T>({
  from: { data, error },
  isQuiet,
  children,
}: {
  from: Polled<T>;
  isQuiet?: boolean;
  children: (data: T) => Children;
}) {
  return (
    <>
      <Alert>{!isQuiet && error}</Alert>
      {data !== undefined ? (
        <div class={error ? "stack stale" : "stack"}>{children(data)}</div>
      ) : (
        !error && (
          <p class="empty" aria-busy="true">
            Loading…
          </p>
        )
      )}
    </>
  );
}

export type Column<T> = [title: string, cell: (row: T) => Children, style?: "number"];

export function Table<T>({
  rows,
  columns,
  empty,
  id,
}: {
  rows: T[];
  columns: Column<T>[];
  empty?: string;
  id?: (row: T) => string | number;
}) {
  if (!rows.length) return <p class="empty">{empty}</p>;
  return (
    <div class="scroll">
      <table>
        <thead>
          <tr>
            {columns.map(([title, , style]) => (
              <th scope="col" class={style}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={id?.(row)}>
              {columns.map(([, cell, style]) => (
                <td class={style}>{cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Returns a listener that passes on the fields of a form instead of submitting it. */
export const submit = (action: (fields: Record<string, string>) => unknown) => (event: Event) => {
  event.preventDefault();
  action(Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>);
};
