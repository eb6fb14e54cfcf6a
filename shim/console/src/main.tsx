// The frame of the console: the session, the navigation and the theme.

import { render } from "preact";
import { useRef, useState } from "preact/hooks";
import "uplot/dist/uPlot.min.css";

import { UnknownOutcome, call, setSuspended, setToken, usePoll, useWindowEvent } from "./api";
import { ignoreRepeatedClicks } from "./clicks";
import { Banner, ClusterPage, useCluster } from "./cluster";
import { OtherDrafts } from "./editor";
import { forgetAll, hasDrafts, keepFor } from "./kept";
import { KeysPage } from "./keys";
import { LeasesPage } from "./leases";
import { type Query, href, keyHref, newKeyHref, parseHref } from "./links";
import { LoadPage } from "./load";
import "./style.css";
import { Alert, Card, Loaded, submit, userName } from "./ui";

/** Without a user, auth is disabled. */
type Session = { user: string | null; root: boolean };

const PAGES = { cluster: "Cluster", keys: "Keys", load: "Load", leases: "Leases and locks" };

function App() {
  const [signOuts, setSignOuts] = useState(0);
  const [leftToken, setLeftToken] = useState(false);
  useWindowEvent("hashchange", () => setLeftToken(false));
  const signOut = () => {
    if (hasDrafts() && !confirm("Sign out, and discard the unfinished edits?")) return;
    setLeftToken(!!sessionStorage.getItem("token"));
    forgetAll();
    setToken();
    setSignOuts(signOuts + 1);
  };
  // The key discards all that the previous user saw.
  return <Frame key={signOuts} signOut={signOut} leftToken={leftToken} />;
}

/** `leftToken` is whether the user has just signed out from a token, which etcd's API cannot revoke. */
function Frame({ signOut, leftToken }: { signOut: () => void; leftToken: boolean }) {
  const [tokens, setTokens] = useState(0);
  useWindowEvent("session", () => setTokens((count) => count + 1));
  // Enabling auth, or a new role, changes the session of a certificate without an error.
  const session = usePoll(() => call<Session | null>("session"), 5000, [tokens]);
  setSuspended(!session.data);
  // The page of an expired session stays mounted, so that its user finds a draft again.
  const last = useRef<Session | null>(null);
  const owner = (last.current = session.data ?? last.current);
  if (owner) keepFor(owner.user);
  const hasToken = !!sessionStorage.getItem("token");
  const isCertified = !!session.data?.user && !hasToken;
  // A password takes precedence over the browser's certificate. The form stays until the token changes.
  const [askedAt, askPassword] = useState<number>();
  const active = askedAt === tokens ? null : session.data;
  const [hash, setHash] = useState(location.hash);
  useWindowEvent("hashchange", () => setHash(location.hash));
  const { page: name, query } = parseHref(hash);
  const pages = Object.entries(PAGES).filter(([page]) => page !== "load" || owner?.root);
  const current = pages.find(([page]) => page === name)?.[0] ?? "cluster";
  return (
    <>
      <header class="top">
        <h1>
          <img src="icon.svg" alt="" />
          detcd
        </h1>
        <nav aria-label="Pages">
          {active &&
            pages.map(([page, title]) => (
              <a href={`#${page}`} aria-current={page === current && "page"}>
                {title}
              </a>
            ))}
        </nav>
        {active && (
          <span class="muted">
            {active.user ? userName(active.user) : "auth is disabled"}
            {isCertified && ", by certificate"}
          </span>
        )}
        {active && isCertified && <button onClick={() => askPassword(tokens)}>Sign in with a password</button>}
        {(hasToken || (owner && !session.data)) && <button onClick={signOut}>Sign out</button>}
        <ThemeSelect />
      </header>
      <main class="stack">
        {leftToken && !hasToken && (
          <p class="notice warning" role="status">
            This tab has forgotten its token. A copy of the token stays valid until it expires, or until the user's
            password changes.
          </p>
        )}
        <Loaded from={active ? { data: active } : session}>
          {() => (
            <>
              {!active && <Login onCancel={session.data ? () => askPassword(undefined) : undefined} />}
              {owner && (
                <div key={owner.user} class={active ? "stack" : ""} hidden={!active}>
                  <Page name={current} query={query} isRoot={owner.root} />
                </div>
              )}
            </>
          )}
        </Loaded>
      </main>
    </>
  );
}

function Page({ name, query, isRoot }: { name: string; query: Query; isRoot: boolean }) {
  const cluster = useCluster();
  const members = cluster.data?.members ?? [];
  const local = members.find((member) => member.local);
  const trouble = { isCutOff: !!cluster.error || !!local?.leaderless, hasDamage: !!local?.damaged_values };
  const editor = "new" in query ? newKeyHref(query.prefix ?? "") : keyHref(query.key ?? "");
  return (
    <>
      <Banner cluster={cluster} />
      <OtherDrafts open={name === "keys" ? editor : undefined} />
      {name === "cluster" && <ClusterPage cluster={cluster} isRoot={isRoot} />}
      {name === "keys" && <KeysPage query={query} trouble={trouble} />}
      {name === "load" && <LoadPage members={members} />}
      {name === "leases" && <LeasesPage key={href("", query)} query={query} members={members} isRoot={isRoot} />}
    </>
  );
}

function Login({ onCancel }: { onCancel?: () => void }) {
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const logIn = async (fields: object) => {
    setBusy(true);
    await call<{ token: string }>("v3/auth/authenticate", fields).then(
      ({ token }) => setToken(token),
      (error: Error) => {
        setError(error instanceof UnknownOutcome ? `Signing in needs a quorum. ${error.message}` : error.message);
      },
    );
    setBusy(false);
  };
  return (
    <form class="login" onSubmit={submit(logIn)}>
      <Card title="Sign in">
        <label>
          User
          <input name="name" autocomplete="username" required autofocus />
        </label>
        <label>
          Password
          <input name="password" type="password" autocomplete="current-password" />
        </label>
        <Alert>{error}</Alert>
        <button class="primary" disabled={isBusy}>
          Sign in
        </button>
        {onCancel && (
          <button type="button" onClick={onCancel}>
            Cancel
          </button>
        )}
      </Card>
    </form>
  );
}

const ThemeSelect = () => (
  <select
    aria-label="Theme"
    value={localStorage.getItem("theme") ?? ""}
    onChange={(event) => setTheme(event.currentTarget.value)}
  >
    <option value="">System theme</option>
    <option value="light">Light</option>
    <option value="dark">Dark</option>
  </select>
);

function setTheme(theme: string) {
  localStorage.setItem("theme", theme);
  document.documentElement.style.colorScheme = theme;
}

setTheme(localStorage.getItem("theme") ?? "");
ignoreRepeatedClicks();
addEventListener("beforeunload", (event) => hasDrafts() && event.preventDefault());
render(<App />, document.body);
