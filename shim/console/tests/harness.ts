// Starts real members on free loopback ports, and a browser.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type IncomingMessage, request } from "node:http";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { type Page, chromium, firefox } from "playwright-core";

export const DETCD = process.env.DETCD!;
export const PASSWORD = "demo";
export const base64 = (bytes: string | Buffer) => Buffer.from(bytes).toString("base64");
export const median = (values: number[]) => values.toSorted((a, b) => a - b)[values.length >> 1];
export const run = async (program: string, args: string[]) => (await promisify(execFile)(program, args)).stdout;

const executablePath = process.env.BROWSER_PATH!;
/** Playwright presents a client certificate through a proxy. */
const firefoxUserPrefs = { "network.proxy.allow_hijacking_localhost": true };
const isFirefox = basename(executablePath).startsWith("firefox");
// The channel drives a stock Firefox by WebDriver BiDi. That keeps playwright-core at 1.64: later versions send
// `emulation.setMediaFeaturesOverride`, which Firefox 157 does not have yet.
export const launch = () =>
  isFirefox
    ? firefox.launch({ executablePath, channel: "moz-firefox", firefoxUserPrefs })
    : chromium.launch({ executablePath });

/** Returns the range of a prefix that ends with a slash, or of all keys. */
export const under = (prefix: string) => ({
  key: base64(prefix || "\0"),
  range_end: base64(prefix ? prefix.slice(0, -1) + "0" : "\0"),
});

export const folder = mkdtempSync(join(tmpdir(), "detcd-console-"));
const children: ChildProcess[] = [];
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(folder, { recursive: true, maxRetries: 5 });
});

export async function until(what: string, isSo: () => Promise<boolean>) {
  for (const deadline = Date.now() + 60_000; !(await isSo().catch(() => false)); await sleep(50)) {
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${what}`);
  }
}

export async function freeUrls(count: number) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const urls = servers.map((server) => `http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return urls;
}

/** Starts a member, and does not wait for it. `start` starts it again once it has exited. */
export function startMember({ name, url, peer }: { name: string; url: string; peer: string }, flags: string[]) {
  const dataDir = `${folder}/${children.length}`;
  const args = [
    `--name=${name}`,
    `--data-dir=${dataDir}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    "--bcrypt-cost=4",
    "--log-level=error",
  ];
  const spawnChild = (more: string[] = []) => {
    const child = spawn(DETCD, [...args, ...flags, ...more], { stdio: ["ignore", "ignore", "inherit"] });
    children.push(child);
    child.unref();
    return child;
  };
  const member = {
    name,
    url,
    peer,
    dataDir,
    child: spawnChild(),
    start: (more?: string[]) => void (member.child = spawnChild(more)),
    kill: () => {
      member.child.kill("SIGKILL");
      return until(`${name} to exit`, async () => !!member.child.signalCode);
    },
  };
  return member;
}

export const healthy = (url: string) => until(`${url} to be healthy`, async () => (await fetch(`${url}/health`)).ok);

export async function startCluster(size: number, flags = ["--enable-console"]) {
  const urls = await freeUrls(2 * size);
  const plan = urls.slice(size).map((peer, at) => ({ name: `infra${at + 1}`, url: urls[at], peer }));
  const cluster = `--initial-cluster=${plan.map((member) => `${member.name}=${member.peer}`)}`;
  const members = plan.map((member) => startMember(member, [cluster, ...flags]));
  for (const { url } of members) await healthy(url);
  return members;
}

/** A client of the JSON gateway. */
export class Client {
  private token = "";

  constructor(
    readonly url: string,
    private localAddress = "127.0.0.1",
  ) {}

  async open(path: string, body: object): Promise<IncomingMessage> {
    const options = {
      method: "POST",
      localAddress: this.localAddress,
      headers: this.token ? { authorization: this.token } : {},
    };
    return (await once(request(`${this.url}/v3/${path}`, options).end(JSON.stringify(body)), "response"))[0];
  }

  async call<T>(path: string, body: object = {}): Promise<T> {
    const response = await this.open(path, body);
    const result = await json(response);
    if (response.statusCode !== 200) throw new Error(`${path}: ${JSON.stringify(result)}`);
    return result as T;
  }

  /** Returns the revision of the put. */
  async put(key: string | Buffer, value: string | Buffer, lease?: string) {
    return (
      await this.call<{ header: { revision: string } }>("kv/put", { key: base64(key), value: base64(value), lease })
    ).header.revision;
  }

  async get(key: string | Buffer) {
    const kv = (await this.call<{ kvs?: { value?: string; lease?: string }[] }>("kv/range", { key: base64(key) }))
      .kvs?.[0];
    return kv && { value: atob(kv.value ?? ""), lease: kv.lease };
  }

  async grant(TTL = 600) {
    return (await this.call<{ ID: string }>("lease/grant", { TTL })).ID;
  }

  /** Joins the queue of a lock or an election, as etcd's client library does. */
  async contend(name: string, value = "") {
    const lease = await this.grant();
    await this.put(`${name}/${BigInt(lease).toString(16)}`, value, lease);
  }

  /** Enables auth with root and with users that may each read and write one prefix, and logs in as root. */
  async enableAuth(prefixes: Record<string, string>) {
    await until("a cluster version with users", () => this.call("auth/role/add", { name: "root" }).then(() => true));
    for (const [name, prefix] of Object.entries(prefixes)) {
      await this.call("auth/role/add", { name });
      await this.call("auth/role/grant", { name, perm: { permType: "READWRITE", ...under(prefix) } });
    }
    for (const name of ["root", ...Object.keys(prefixes)]) {
      await this.call("auth/user/add", { name, password: PASSWORD });
      await this.call("auth/user/grant", { user: name, role: name });
    }
    await this.call("auth/enable");
    return this.logIn("root");
  }

  async logIn(name: string) {
    this.token = (await this.call<{ token: string }>("auth/authenticate", { name, password: PASSWORD })).token;
    return this;
  }
}

/** Returns the usual steps of a test on a page. */
export function steps(page: Page) {
  page.setDefaultTimeout(30_000);
  const region = (name: string) => page.getByLabel(name, { exact: true });
  return {
    region,
    shows: (name: string, text: string | RegExp) => region(name).filter({ hasText: text }).waitFor(),
    /** Goes back in the history. Playwright's own call waits for a load that Firefox does not report. */
    back: () => page.evaluate(() => history.back()),
    /** Comes from elsewhere, because two quick clicks in one place are a double click. */
    click: async (name: string) => {
      await page.mouse.move(0, 0);
      await page.getByRole("button", { name, exact: true }).click();
    },
  };
}

export async function signIn(page: Page, name: string) {
  await page.getByLabel("User", { exact: true }).fill(name);
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Cluster" }).waitFor();
}
