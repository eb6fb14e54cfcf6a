// The frame of the console: the session, the navigation and the theme.

import { render } from "preact";
import { useRef, useState } from "preact/hooks";
import "uplot/dist/uPlot.min.css";

import { call, setSuspended, setToken, usePoll, useWindowEvent } from "./api";
import { ClusterPage } from "./cluster";
import { KeysPage } from "./keys";
import { LeasesPage } from "./leases";
import { LoadPage } from "./load";
import "./style.css";
import { Alert, Card, Loaded, submit, userName } from "./ui";

/** Without a user, auth is disabled. */
type Session = { user: string | null; root: boolean };

const PAGES = { cluster: "Cluster", keys: "Keys", load: "Load", leases: "Leases and locks" };

function App() {
  const [signOuts, setSignOuts] = useState(0);
  const signOut = () => {
    setToken();
    setSignOuts(signOuts + 1);
  };
  // The key discards all that the previous user saw.
  return <Frame key={signOuts} signOut={signOut} />;
}

function Frame({ signOut }: { signOut: () => void }) {
  const [tokens, setTokens] = useState(0);
  useWindowEvent("session", () => setTokens((count) => count + 1));
  const session = usePoll(() => call<Session | null>("session"), null, [tokens]);
  setSuspended(!session.data);
  // The page of an expired session stays mounted, so that its user finds a draft again.
  const last = useRef<Session | null>(null);
  const owner = (last.current = session.data ?? last.current);
  const [hash, setHash] = useState(location.hash);
  useWindowEvent("hashchange", () => setHash(location.hash));
  const [name, query] = hash.slice(1).split("?");
  const pages = Object.entries(PAGES).filter(([page]) => page !== "load" || owner?.root);
  const current = pages.find(([page]) => page === name)?.[0] ?? "cluster";
  const page = (session: Session) => {
    if (current === "keys") return <KeysPage query={new URLSearchParams(query)} />;
    if (current === "leases") return <LeasesPage key={query} first={new URLSearchParams(query).get("from") ?? ""} />;
    return current === "load" ? <LoadPage /> : <ClusterPage isRoot={session.root} />;
  };
  return (
    <>
      <header class="top">
        <h1>
          <img src="icon.svg" alt="" />
          detcd
        </h1>
        <nav aria-label="Pages">
          {session.data &&
            pages.map(([page, title]) => (
              <a href={`#${page}`} aria-current={page === current && "page"}>
                {title}
              </a>
            ))}
        </nav>
        {session.data && (
          <span class="muted">{session.data.user ? userName(session.data.user) : "auth is disabled"}</span>
        )}
        {(sessionStorage.getItem("token") || (owner && !session.data)) && <button onClick={signOut}>Sign out</button>}
        <select
          aria-label="Theme"
          value={localStorage.getItem("theme") ?? ""}
          onChange={(event) => setTheme(event.currentTarget.value)}
        >
          <option value="">System theme</option>
          <option value="light">Light</option>
          <option value="dark">Dark</option>
        </select>
      </header>
      <main>
        <Loaded from={session}>
          {(active) => (
            <>
              {!active && <Login />}
              {owner && (
                <div key={JSON.stringify(owner)} class={active ? "stack" : ""} hidden={!active}>
                  {page(owner)}
                </div>
              )}
            </>
          )}
        </Loaded>
      </main>
    </>
  );
}

function Login() {
  const [error, setError] = useState("");
  const logIn = (fields: object) =>
    call<{ token: string }>("v3/auth/authenticate", fields).then(
      ({ token }) => setToken(token),
      (error: Error) => setError(error.message),
    );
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
        <button class="primary">Sign in</button>
      </Card>
    </form>
  );
}

function setTheme(theme: string) {
  localStorage.setItem("theme", theme);
  document.documentElement.style.colorScheme = theme;
}

setTheme(localStorage.getItem("theme") ?? "");
render(<App />, document.body);
