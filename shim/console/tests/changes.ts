// Tests that Live changes lists every revision or marks the gap, and is green only while it watches.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { type TestContext, test } from "node:test";

import { cluster, visit } from "./fixtures";
import { Client, base64, healthy, signIn, under, until } from "./harness";

async function watching(context: TestContext, size = 1) {
  const members = await cluster(context, size);
  const tab = await visit(context, members[0].url, "keys?prefix=/w/");
  const card = tab.region("Live changes");
  const green = card.getByText("watching", { exact: true });
  await green.waitFor();
  const listed = () => card.locator("td:last-child").allInnerTexts();
  return {
    ...tab,
    members,
    client: new Client(members[0].url),
    green,
    /** Waits for the newest of these revisions, and checks that the list has exactly them. */
    lists: async (revisions: string[]) => {
      await until(`revision ${revisions.at(-1)}`, async () => (await listed())[0] === revisions.at(-1));
      assert.deepEqual(await listed(), revisions.toReversed());
    },
    /** A headless browser hides no tab, so this does what the page would see of it. */
    setHidden: async (value: boolean) => {
      await tab.page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange", { bubbles: true }));
      }, value);
      await green.waitFor({ state: value ? "detached" : "visible" });
    },
  };
}

test("live changes catch up after a hidden tab, a pause, a visit to a key and a restart", async (context) => {
  const { members, client, green, lists, setHidden, region, shows, click, back } = await watching(context);
  const revisions: string[] = [];
  const put = async () => revisions.push(await client.put("/w/deep/key", "x"));
  await setHidden(true);
  await put();
  await setHidden(false);
  await put();
  await lists(revisions);

  await click("Pause");
  await green.waitFor({ state: "detached" });
  await put();
  await region("Live changes").getByRole("button").press("Enter");
  await lists(revisions);

  await region("Live changes").getByRole("link").first().click();
  await shows("Value", "x");
  await put();
  await back();
  await lists(revisions);

  members[0].child.kill();
  await shows("Live changes", "reconnecting");
  await until("the exit", async () => (members[0].child.exitCode ?? members[0].child.signalCode) !== null);
  members[0].start();
  await healthy(members[0].url);
  await put();
  await lists(revisions);
  await green.waitFor();
});

test("live changes mark what is compacted, too much to fetch, or beyond the list", async (context) => {
  const { client, lists, setHidden, shows } = await watching(context);
  await setHidden(true);
  const [first, last, kept] = [
    await client.put("/w/a", ""),
    await client.put("/w/b", ""),
    await client.put("/w/c", ""),
  ];
  await client.call("kv/compaction", { revision: kept });
  await setHidden(false);
  await lists([last, kept]);
  await shows("Live changes", `revisions ${first} to ${last} may be missing: they are compacted`);

  // One revision is one response, however slow the machine is.
  const bulk = Array.from({ length: 101 }, (_, at) => ({ request_put: { key: base64(`/w/${at}`) } }));
  const { header } = await client.call<{ header: { revision: string } }>("kv/txn", { success: bulk });
  await shows("Live changes", `These are the newest 100. For changes up to revision ${header.revision}`);

  await setHidden(true);
  let newest = "";
  for (let count = 0; count < 30; count++) newest = await client.put("/w/large", "x".repeat(1_400_000));
  await setHidden(false);
  await shows("Live changes", `to ${newest} may be missing: there were too many to fetch`);
  await client.put("/w/afterwards", "");
  await shows("Live changes", "/w/afterwards");
});

test("live changes start over if the store goes back", async (context) => {
  const { members, client, lists, shows } = await watching(context);
  await lists([await client.put("/w/a", ""), await client.put("/w/b", ""), await client.put("/w/c", "")]);
  await members[0].kill();
  rmSync(members[0].dataDir, { recursive: true });
  members[0].start();
  await shows("Live changes", "The store went back to revision 1");
  await lists(["1", await client.put("/w/new", "")]);
});

test("live changes are not green on a member without a leader", async (context) => {
  const { members, green, shows } = await watching(context, 3);
  for (const { child } of members.slice(1)) child.kill("SIGSTOP");
  await shows("Live changes", "may be behind");
  assert.equal(await green.count(), 0);
  for (const { child } of members.slice(1)) child.kill("SIGCONT");
  await green.waitFor();
});

test("live changes show why the member has cancelled a watcher or ended the stream", async (context) => {
  const { page, client, green, lists, setHidden, region } = await watching(context);
  const created = { result: { header: { revision: "1" }, watch_id: "1", created: true } };
  const cancel_reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
  await setHidden(true);
  const missed = await client.put("/w/missed", "");
  let end: object = {};
  const body = () => [created, end].map((line) => JSON.stringify(line) + "\n").join("");
  await page.route("**/v3/watch", (route) => route.fulfill({ body: body() }));
  const fails = async (last: object, text: string) => {
    end = last;
    await page.evaluate(() => {
      Object.defineProperty(document, "hidden", { value: false });
      dispatchEvent(new Event("visibilitychange"));
    });
    await region("Live changes").getByRole("alert").getByText(text, { exact: true }).waitFor();
    await region("Live changes").filter({ hasText: "reconnecting", hasNotText: "watching" }).waitFor();
  };
  await fails({ result: { watch_id: "1", canceled: true, cancel_reason } }, "etcdserver: permission denied");
  await fails({ error: { code: 14, message: "etcdserver: request timed out" } }, "etcdserver: request timed out");
  await page.unrouteAll();
  await green.waitFor();
  await lists([missed]);
});

test("live changes say when a permission is lost, and catch up on each range when it is back", async (context) => {
  const { page, client: root, green, lists, shows } = await watching(context);
  await root.enableAuth({ app: "/w/a/" });
  await signIn(page, "app");
  await shows("Live changes", /watching.*Only the keys that you may read/);
  const revisions = [await root.put("/w/a/1", "")];
  await lists(revisions);
  await root.call("auth/role/revoke", { role: "app", ...under("/w/a/") });
  await shows("Live changes", "You may not read any key with this prefix");
  await green.waitFor({ state: "detached" });
  for (const key of ["/w/b/2", "/w/a/3", "/w/b/4"]) revisions.push(await root.put(key, ""));
  await root.call("auth/role/add", { name: "both" });
  for (const prefix of ["/w/a/", "/w/b/"])
    await root.call("auth/role/grant", { name: "both", perm: { permType: "READ", ...under(prefix) } });
  await root.call("auth/user/grant", { user: "app", role: "both" });
  await lists(revisions);
});
