// Tests that the pages show all that there is or a way to it, offer only what can work, and fit their window.

import assert from "node:assert/strict";
import { readdirSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import type { Locator, Page } from "playwright-core";

import type { Cluster } from "../src/cluster";
import type { Report } from "../src/load";
import { cluster, visit } from "./fixtures";
import { Client, base64, freeUrls, healthy, signIn, startMember, under, until } from "./harness";

const padded = (count: number) => Array.from({ length: count }, (_, at) => `${at}`.padStart(3, "0"));

/** Changes each response to a call of the console. */
const alter = <T>(page: Page, call: string, change: (body: T) => unknown) =>
  page.route(`**/api/${call}`, async (route) => {
    const options = { method: "POST", headers: { "Detcd-Console": "1" } };
    const response = await fetch(route.request().url(), options).catch(() => null);
    if (!response?.ok) return route.abort().catch(() => {});
    const json = (await response.json()) as T;
    change(json);
    await route.fulfill({ json }).catch(() => {});
  });

test("every key of a lease, every waiter and every lock can be reached", async (context) => {
  const [member] = await cluster(context, 1);
  const client = new Client(member.url);
  const lease = "1";
  await client.call("lease/grant", { ID: lease, TTL: 600 });
  await client.call("kv/txn", {
    success: padded(105).map((it) => ({ request_put: { key: base64(`/k/${it}`), lease } })),
  });
  for (const name of padded(103)) await client.contend("/a", `candidate ${name}`);
  for (const name of padded(50)) await client.contend(`/lock/${name}`, name === "049" ? "long".repeat(200) : "");
  const { open, region, shows } = await visit(context, member.url, "leases");
  const follow = (card: string, name: string) => region(card).getByRole("link", { name, exact: true }).click();
  await follow("Leases", "and 95 more");
  await shows("Leases", /\/k\/000.*\/k\/099/);
  await follow("Leases", "Next page");
  await shows("Leases", /[0-9a-f]{16}\/k\/100.*\/k\/104/);
  await open("leases");
  await follow("Locks and elections", "and 93 more");
  await shows("Locks and elections", /leads candidate 000.*waits, 99 of 102/);
  await follow("Locks and elections", "and 3 more");
  await shows("Locks and elections", /\/awaits, 100 of 102 candidate 100.*waits, 102 of 102 candidate 102/);
  await open("leases");
  await shows("Locks and elections", "/lock/048");
  await follow("Locks and elections", "Next page");
  await shows("Locks and elections", /Time left\/lock\/049leads (long)+… truncated/);
});

test("a lock that is held through another member says so, and links to that member", async (context) => {
  const [home, other] = await cluster(context, 2);
  await new Client(other.url).contend("/lock");
  const { page, shows } = await visit(context, home.url, "leases");
  await shows("Locks and elections", /holds.*at another member/);
  await page.getByRole("link", { name: other.name }).click();
  await shows("Locks and elections", /holds.*127\.0\.0\.1:\d+/);
});

test("a damaged value fails nothing but itself, is in the banner, and can be overwritten", async (context) => {
  const [member] = await cluster(context, 1, "--value-memory-bytes=1", "--compress-values=false");
  const client = new Client(member.url);
  const large = "v".repeat(400_000);
  const { page, open, region, shows, click } = await visit(context, member.url, "keys");
  await shows("Live changes", "watching");
  await open("cluster");
  await region("Members").waitFor();
  const first = await client.put("/key", large);
  await client.put("/small", "v".repeat(2000));
  await client.contend("/election", large);
  for (const name of padded(6)) await client.put(`/filler/${name}`, large);
  const metrics = async () => (await fetch(`${member.url}/metrics`)).text();
  await until("a value file", async () => /^detcd_value_files [1-9]/m.test(await metrics()));
  const snap = `${member.dataDir}/member/snap`;
  writeFileSync(`${snap}/${readdirSync(snap).find((name) => name.endsWith(".val"))}`, "");
  await assert.rejects(client.get("/small"), /cannot read a value/);
  await shows("Problems", /infra1 has .*damaged value.*Overwrite or delete/);
  await open("leases");
  await shows("Locks and elections", "/electionleads damaged");
  for (const key of ["/small", "/key"]) {
    await open(`keys?key=${key}`);
    await shows(key, "cannot read this value");
  }
  await click("Overwrite…");
  await page.getByLabel("New value").fill("intact");
  await click("Save");
  await shows("Value", "intact");
  await shows(`Changes from revision ${first}`, "cannot be read");
  await open("keys");
  await shows("Live changes", "may be missing: the member has a damaged value");
  await client.put("/afterwards", "");
  await shows("Live changes", /may be behind.*\/afterwards/);
});

test("a reader and a standby are offered no write", async (context) => {
  const [source] = await cluster(context, 1);
  const root = new Client(source.url);
  const old = await root.put("/ro/key", "old");
  for (const key of ["/ro/key", "/rw/key"]) await root.put(key, "new");
  const offersNothing = async (tab: Awaited<ReturnType<typeof visit>>, why: string) => {
    await tab.open("keys?prefix=/ro/&key=/ro/key");
    await tab.shows("/ro/key", why);
    await tab.shows("Keys", "read-only");
    const offers = tab.page.locator("button, a").filter({ hasText: /Edit|Delete|Restore|New key/ });
    assert.equal(await offers.count(), 0);
    await tab.click(old);
    await tab.shows("Value", "old");
    assert.equal(await offers.count(), 0);
  };

  const [url, peer] = await freeUrls(2);
  const flags = ["--enable-console", `--initial-cluster=standby=${peer}`, `--standby-of=${source.url}`];
  const standby = startMember({ name: "standby", url, peer }, flags);
  context.after(standby.kill);
  await until("the standby", () => new Client(url).call("kv/range", { key: "AA==", serializable: true }).then(Boolean));
  await offersNothing(await visit(context, url, "cluster"), "this cluster is a standby");
  await standby.kill();

  await root.enableAuth({ app: "/rw/" });
  await root.call("auth/role/grant", { name: "app", perm: { permType: "READ", ...under("/ro/") } });
  const tab = await visit(context, source.url, "cluster");
  await signIn(tab.page, "app");
  await offersNothing(tab, "no permission to write");
  await tab.open("keys?prefix=/&key=/rw/key");
  await tab.shows("/rw/key", "EditDelete…");
  await tab.shows("Keys", "New key");
});

test("signing out asks about drafts, and says that the token stays valid", async (context) => {
  const [member] = await cluster(context, 1);
  const { page, region, click } = await visit(context, member.url, "keys?prefix=/app/&new");
  const field = page.getByLabel("New value");
  await field.fill("before auth");
  await new Client(member.url).enableAuth({ app: "/app/" });
  await signIn(page, "root");
  assert.equal(await field.inputValue(), "before auth");
  const signInAgain = async (name: string) => {
    await page.evaluate(() => sessionStorage.setItem("token", "expired.1"));
    await signIn(page, name);
  };
  await signInAgain("app");
  assert.equal(await field.inputValue(), "");
  await signInAgain("root");
  assert.equal(await field.inputValue(), "before auth");

  const signOut = async (answer: "accept" | "dismiss") => {
    const question = page.waitForEvent("dialog").then((dialog) => dialog[answer]());
    await Promise.all([question, page.getByRole("button", { name: "Sign out" }).press("Enter")]);
  };
  await signOut("dismiss");
  assert.equal(await field.inputValue(), "before auth");
  await signOut("accept");
  await page.getByText("A copy of the token stays valid until it expires").waitFor();
  await signIn(page, "root");
  assert.equal(await field.inputValue(), "");
  await click("Cancel");
  await region("Live changes").waitFor();
  assert.equal(await page.getByText("A copy of the token").count(), 0);
});

/** Returns the number of lines that the text of an element takes. */
const lines = (element: Locator) =>
  element.evaluate((element) => {
    const range = document.createRange();
    range.selectNodeContents(element);
    return new Set(Array.from(range.getClientRects(), (box) => Math.round(box.top))).size;
  });

test("in a narrow window IDs stay whole, a key opens in sight, and no page is too wide", async (context) => {
  const [member] = await cluster(context, 1);
  const client = new Client(member.url);
  for (const name of padded(40)) await client.put(`/k/${name}`, "value");
  await client.contend("/elections/scheduler", "node-1");
  const { page, open, region } = await visit(context, member.url, "cluster");
  const fits = async () => assert.ok(await page.evaluate(() => document.body.scrollWidth <= innerWidth), page.url());
  for (const width of [700, 360]) {
    await page.setViewportSize({ width, height: 600 });
    for (const [name, card] of [
      ["cluster", "Members"],
      ["leases", "Locks and elections"],
    ]) {
      await open(name);
      assert.equal(await lines(region(card).getByText(/^[0-9a-f]{12,16}$/)), 1);
      await fits();
    }
    await open("load");
    await region("Users").waitFor();
    await fits();
    await open("keys?prefix=/k/");
    await region("Tree").getByText("039").click();
    const { y, height } = (await region("Value").boundingBox())!;
    assert.ok(y >= 0 && y + height <= 600, `the value is at ${y}`);
    await fits();
  }
});

test("a hex dump never wraps, and fits at 1,280 pixels", async (context) => {
  const [member] = await cluster(context, 1);
  await new Client(member.url).put("/binary", Buffer.alloc(64 * 16));
  const { page, region } = await visit(context, member.url, "keys?key=/binary");
  for (const width of [360, 1000, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    assert.equal(await lines(region("Value")), 64);
  }
  assert.ok(await region("Value").evaluate((dump) => dump.scrollWidth <= dump.clientWidth));
});

test("a member that restarts does not date the last election at its start", async (context) => {
  const members = await cluster(context, 3);
  const metrics = await Promise.all(members.map(async ({ url }) => (await fetch(`${url}/metrics`)).text()));
  const leader = members[metrics.findIndex((text) => text.includes("\netcd_server_is_leader 1"))];
  const follower = members.find((member) => member !== leader)!;
  await follower.kill();
  follower.start();
  await healthy(follower.url);
  await (await visit(context, follower.url, "cluster")).shows("Recent elections", /Termbefore \w+ \d+, /);
  await (
    await visit(context, leader.url, "cluster")
  ).shows("Recent elections", new RegExp(`(Term|\\d)\\w{3} \\d+, [\\d:]+${leader.name}`));
});

test("a small rate has no sign, and a long time is in seconds", async (context) => {
  const [member] = await cluster(context, 1);
  const { page, open, shows } = await visit(context, member.url, "keys");
  await alter<Report>(page, "load", (report) => {
    const rates = [-0.01, 0.01, 2, -2];
    report.writes = rates.map((new_keys_per_s) => ({
      prefix: "/",
      depth: 0,
      writes_per_s: 7,
      bytes_per_s: 9,
      new_keys_per_s,
    }));
    report.slowed = [{ name: "app", requests: 2, refused: 0, waited_s: 6 }];
  });
  await alter<Cluster>(page, "cluster", (cluster) => {
    cluster.standby = {
      source: "1",
      lag_s: 18.458,
      error: null,
      equal_revision: 1,
      different_revision: null,
      stop_reason: null,
    };
  });
  await open("load");
  await shows("Writes by prefix", "/709 B/709 B/7+29 B/7-29 B");
  await shows("Slowed clients", /3 s$/);
  await open("cluster");
  await shows("Standby lag", "18.5 s");
});
