// Tests the editor and the links to keys: what is stored, and what the user is told.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, afterEach, test } from "node:test";

import type { Route } from "playwright-core";

import { fromText, parseKey, showKey } from "../src/bytes";
import { brokenJson, editable } from "../src/editable";
import { indent } from "../src/json";
import { href, parseHref } from "../src/links";
import { Client, healthy, launch, startCluster, steps, until } from "./harness";

const [home, ...others] = await startCluster(3);
const [client, browser] = [new Client(home.url), await launch()];
const page = await browser.newPage();
const { region, shows, click, back } = steps(page);
const errors: Error[] = [];
page.on("pageerror", (error) => errors.push(error));
afterEach(() => assert.deepEqual(errors.splice(0), []));
after(() => browser.close());

const field = page.getByLabel("New value");
const warning = (text: string | RegExp) => page.getByRole("alert").filter({ hasText: text });
const open = (hash: string) => page.goto(`${home.url}/console/${hash}`);
const stored = async (key: string) => (await client.get(key))?.value;

async function edit(key: string, value: string) {
  await client.put(key, value);
  await open(href("keys", { key }));
  await region(key).getByRole("button", { name: "Edit" }).click();
}

/** Clicks a button, and waits until the editor has closed. */
async function finish(button: string) {
  await click(button);
  await page.getByRole("button", { name: "Cancel" }).waitFor({ state: "detached" });
}

/** Lets the next write reach the member, and then fails it. Playwright cannot repeat a request's body in Firefox. */
const loseNextResponse = () =>
  page.evaluate(() => {
    const send = window.fetch;
    window.fetch = async (url, options) => {
      const response = await send(url, options);
      if (!`${url}`.endsWith("kv/txn")) return response;
      window.fetch = send;
      throw new TypeError("connection reset");
    };
  });

const TRICKY = String.raw`{"id":12345678901234567890,"a":1.0,"a":-0E+0,"s":"\u00e9\/ \"{,:\\","e":{},"l":[[],null]}`;

test("a value that is opened and not changed keeps its bytes", () => {
  const json = [TRICKY, ` ${TRICKY}\n`, '{ "a" :1 }', '{\r\n\t"a": 1\r\n}\r\n', "[".repeat(9999) + "]".repeat(9999)];
  for (const value of [...json, "", "null", "a\r\nb\n", "a\r", fromText('\ufeff{"é":"\u2028"}'), "{\xff}"]) {
    const { text, toValue } = editable(value);
    assert.ok(!text.includes("\r"));
    assert.equal(toValue(text), value);
  }
});

test("indenting changes only white space, and an edit keeps the style of the value", () => {
  const plain = { a: [1, { b: [] }, "x\u2028, ]"], c: {}, d: [[null]] };
  assert.equal(indent(JSON.stringify(plain)), JSON.stringify(plain, null, 2));
  for (const value of [TRICKY, '{"id": 1, "b": [2, 3]}\n', '{\n    "id": 1\n}', '{\r\n"id": 1}\r\n']) {
    const { text, isHex, toValue } = editable(value);
    assert.ok(!isHex && text.includes("\n"));
    assert.equal(toValue(text.replace('"id"', '"ID"')), value.replace('"id"', '"ID"'));
  }
});

test("only what was JSON, or is meant to be, counts as broken JSON", () => {
  for (const after of ["", "a", "{}}", "{\xff}"]) assert.ok(brokenJson("{}", after), after);
  for (const after of ['{"a":1,}', "{a:1}", "[1,", " ["]) assert.ok(brokenJson("", after), after);
  for (const after of ["three", "[section]\na=1", "{{ name }}", "[1]"]) assert.ok(!brokenJson("3", after), after);
  assert.ok(!brokenJson("{", "{"));
});

test("the editor indents JSON, and stores it on one line again unless told otherwise", async () => {
  await edit("/json", TRICKY);
  const text = await field.inputValue();
  assert.match(text, /^\{\n {2}"id": 12345678901234567890,\n {2}"a": 1\.0,\n/);
  await field.fill(text.replace("null", "true"));
  await finish("Save");
  assert.equal(await stored("/json"), TRICKY.replace("null", "true"));
  await edit("/kept", "[1]");
  await field.fill("[1,2]");
  await click("Indent JSON");
  await page.getByLabel("Store the indentation").check();
  await finish("Save");
  assert.equal(await stored("/kept"), "[\n  1,\n  2\n]");
});

test("broken JSON is saved only after a warning, which confirms no other text and no conflict", async () => {
  await edit("/broken", '{"a":1}');
  await field.fill('{"a":2,}');
  await page.getByRole("button", { name: "Save", exact: true }).dblclick();
  await warning("not valid JSON").waitFor();
  await field.fill('{"a":3,}');
  await warning("not valid JSON").waitFor({ state: "detached" });
  assert.equal(await stored("/broken"), '{"a":1}');
  await client.put("/broken", "theirs");
  for (const name of ["Save", "Save invalid JSON"]) await click(name);
  await warning("Conflict").waitFor();
  await finish("Save anyway");
  assert.equal(await stored("/broken"), '{"a":3,}');

  await open("#keys?prefix=/fresh&new");
  await field.fill("{a: 1}");
  await click("Create");
  await warning("not valid JSON").waitFor();
  await field.fill('{"a": 1}');
  await finish("Create");
  assert.equal(await stored("/fresh"), '{"a": 1}');
});

test("each write whose response is lost says that it may apply, and a retry does not apply it twice", async () => {
  const writeTwice = async (action: string, value?: string) => {
    await loseNextResponse();
    await click(action);
    await warning(new RegExp(`This ${action} .* may still apply`, "i")).waitFor();
    assert.equal(await stored("/lost"), value);
    await finish(action);
  };
  await open("#keys?prefix=/lost&new");
  await field.fill("one");
  await writeTwice("Create", "one");
  await click("Edit");
  await field.fill("two");
  await writeTwice("Save", "two");
  await shows("Value", "two");
  await click("Delete…");
  await writeTwice("Delete");
  await shows("Versions", "deleted");
  await region("Versions").getByRole("button").last().click();
  await click("Restore this version…");
  await writeTwice("Restore", "one");
  await page.reload();
  await shows("Value", "one");
  assert.equal(await region("Versions").getByRole("button").count(), 4);
});

test("a save that is forced after a conflict says that it may apply if its response is lost", async () => {
  await edit("/forced", "old");
  await field.fill("mine");
  await client.put("/forced", "theirs");
  await click("Save");
  await warning("Nothing was changed").waitFor();
  await loseNextResponse();
  await click("Save anyway");
  await warning("may still apply").waitFor();
  assert.equal(await warning(/Nothing was changed|this one was not/).count(), 0);
  await finish("Save anyway");
  assert.equal(await stored("/forced"), "mine");
});

test("a rejected save does not say that it may apply, but a proxy's timeout does", async () => {
  await edit("/large", "small");
  await field.fill("x".repeat(1_600_000));
  await click("Save");
  await warning("too large").waitFor();
  assert.equal(await warning("may still apply").count(), 0);
  await field.fill("x");
  await page.route("**/kv/txn", (route) => route.fulfill({ status: 504, body: "<h1>Timeout</h1>" }), { times: 1 });
  await click("Save");
  await warning("may still apply").waitFor();
  await finish("Cancel");
});

test("a save that times out without a quorum says that it may still apply", async () => {
  await edit("/late", "old");
  await field.fill("new");
  for (const { child } of others) child.kill("SIGSTOP");
  await click("Save");
  await warning("may still apply").waitFor();
  await shows("Problems", "No quorum");
  for (const { child } of others) child.kill("SIGCONT");
  await healthy(home.url);
  await region("Problems").waitFor({ state: "detached" });
  await finish("Save");
  assert.equal(await stored("/late"), "new");
});

test("any bytes survive a link", () => {
  for (let seed = 0; seed < 5000; seed++) {
    const bytes = createHash("sha256")
      .update(`${seed}`)
      .digest()
      .toString("latin1", 0, seed % 9);
    const query = { prefix: bytes, key: `%2F+ &from=\\x41${fromText("é配")}${bytes}` };
    assert.deepEqual(parseHref(new URL(href("keys", query), home.url).hash), { page: "keys", query });
  }
  assert.equal(parseHref(`#keys?${new URLSearchParams({ key: "/a b+c" })}`).query.key, "/a b+c");
});

test("a typed link opens a deleted key, whatever its name", async () => {
  const names = ["/café", "/配置/🔑", "/a+b c", "/100%", "/a?b=c&d#e", "/a\\b", "/\"<'>`"];
  const keys = [...names.map((name) => [name, fromText(name)]), ["/\\xff%fe%2541", "/\xff\xfe%41"]];
  for (const [typed, key] of keys) {
    const bytes = Buffer.from(key, "latin1");
    await client.put(bytes, "kept");
    await client.call("kv/deleterange", { key: btoa(key) });
    await open(`#keys?key=${typed}`);
    await region(showKey(key)).waitFor();
    await shows("Versions", "deleted");
    await region("Versions").getByRole("button").last().click();
    await click("Restore this version…");
    await finish("Restore");
    assert.equal((await client.get(bytes))?.value, "kept", typed);
  }
});

test("the links of the other pages lead to keys that are not ASCII", async () => {
  await client.put("/größe/配置", "x".repeat(100_000), await client.grant());
  await open("#keys?prefix=/größe/");
  await region("Tree").getByText("配置").click();
  await shows("/größe/配置", "100 kB");
  await open("#leases");
  await region("Leases").getByText("/größe/配置").click();
  await shows("/größe/配置", "100 kB");
  await open("#load");
  await region("Writes by prefix").getByText("/größe/").first().click();
  await until("the search", async () => (await region("Prefix").inputValue()).startsWith("/größe/"));
  await shows("Tree", "配置");
});

test("a double click confirms nothing that appears under the pointer", async () => {
  const old = await client.put("/double", "old");
  await client.put("/double", "new");
  await open("#keys?key=/double");
  let writes = 0;
  page.on("request", (request) => request.url().endsWith("kv/txn") && writes++);
  await click(old);
  // Whatever the layout, the button that writes appears under the pointer.
  await page.evaluate(() => {
    const sheet = new CSSStyleSheet();
    sheet.replaceSync("form .primary { position: fixed; inset: 0; width: 100%; height: 100%; z-index: 2 }");
    document.adoptedStyleSheets = [sheet];
    addEventListener("mousedown", (event) => (document.body.dataset.pressed = (event.target as Element).textContent));
  });
  const opensOnly = async (opener: string, confirmation: string) => {
    await page.getByRole("button", { name: opener }).dblclick();
    assert.equal(await page.getAttribute("body", "data-pressed"), confirmation);
    await page.getByRole("button", { name: "Cancel" }).press("Enter");
  };
  await opensOnly("Restore this version…", "Restore");
  await region("Versions").getByRole("button").first().click();
  await opensOnly("Delete…", "Delete");
  await opensOnly("Edit", "Save");
  await page.reload();
  await shows("Value", "new");
  assert.equal(writes, 0);
});

test("a draft is found again after another key or page, and until then every page names it", async () => {
  await client.put("/drafts/other", "other");
  await client.put("/drafts/one", "old");
  await open("#keys?prefix=/drafts/&key=/drafts/one");
  await region("/drafts/one").getByRole("button", { name: "Edit" }).click();
  await field.fill("mine");
  await region("Tree").getByText("other").click();
  await shows("Drafts", "/drafts/one");
  await back();
  assert.equal(await field.inputValue(), "mine");
  await page.getByRole("link", { name: "New key" }).click();
  await page.getByRole("textbox", { name: "Key", exact: true }).fill("/drafts/two");
  await field.fill("fresh");
  await page.getByRole("link", { name: "Cluster" }).click();
  await client.put("/drafts/one", "theirs");
  await region("Drafts").getByText("/drafts/two").click();
  await finish("Create");
  assert.equal(await stored("/drafts/two"), "fresh");
  await region("Drafts").getByText("/drafts/one").click();
  await click("Save");
  await shows("Difference", "-theirs+mine");
  await finish("Cancel");
  await open("#cluster");
  await region("Members").waitFor();
  assert.equal(await region("Drafts").count(), 0);
});

test("the browser asks before it unloads a draft", async () => {
  const asks = () => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));
  await edit("/unload", "old");
  assert.equal(await asks(), false);
  await field.fill("mine");
  assert.equal(await asks(), true);
  await finish("Save");
  assert.equal(await asks(), false);
});

test("a write that fails after the user has left stays in sight", async () => {
  await edit("/left", "old");
  await field.fill("mine");
  const held = new Promise<Route>((resolve) => page.route("**/kv/txn", resolve, { times: 1 }));
  await click("Save");
  await page.getByRole("link", { name: "Cluster" }).click();
  await (await held).abort();
  await region("Drafts").getByText("/left (sent, but not confirmed)").click();
  await warning("may still apply").waitFor();
  await finish("Save");
  assert.equal(await stored("/left"), "mine");
});

test("a conflict follows the name and the value that are typed", async () => {
  await client.put("/taken", "theirs");
  await open("#keys?prefix=/taken&new");
  await field.fill("first");
  await click("Create");
  await shows("Difference", "-theirs+first");
  await field.fill("second");
  await shows("Difference", "-theirs+second");
  await page.getByRole("textbox", { name: "Key", exact: true }).fill("/free");
  await warning("Conflict").waitFor({ state: "detached" });
  await finish("Create");
  assert.deepEqual([await stored("/taken"), await stored("/free")], ["theirs", "second"]);
});

test("any mix of backslashes and escapes survives being shown", () => {
  const parts = ["", "\\", "\\x", "\\x5c", "\\x64", "\\x86", "5c", "\0", "\xff", fromText("é")];
  for (const key of parts.flatMap((a) => parts.flatMap((b) => parts.map((c) => a + b + c))))
    assert.equal(parseKey(showKey(key)), key);
});

test("a typed backslash is a backslash, and a hint says when it begins an escape", async () => {
  for (const [typed, key, hint] of [
    [String.raw`C:\dir\x64\app`, String.raw`C:\dir\x64\app`, "taken as typed"],
    [String.raw`C:\dir\x86\app`, String.raw`C:\dir\x86\app`, "taken as typed"],
    [String.raw`C:\x86`, "C:\x86", "stands for one byte"],
  ]) {
    await open("#keys?new");
    await page.getByRole("textbox", { name: "Key", exact: true }).fill(typed);
    await shows("New key", hint);
    await field.fill("path");
    await finish("Create");
    assert.equal((await client.get(Buffer.from(key, "latin1")))?.value, "path");
    await region("Prefix").fill(typed);
    await page.getByRole("status").filter({ hasText: hint }).waitFor();
    await click("Search");
    await shows("Tree", `${typed}4 B`);
  }
});

test("a search for the name of a deleted key leads to its versions", async () => {
  await client.put("/gone/key", "kept");
  await client.call("kv/deleterange", { key: btoa("/gone/key") });
  await open("#keys?prefix=/gone/");
  await shows("Tree", "No keys. To find a deleted key, search for its full name.");
  await region("Prefix").fill("/gone/key");
  await click("Search");
  await region("Tree").getByText("deleted", { exact: true }).click();
  await region("Versions").getByRole("button").last().click();
  await shows("Value", "kept");
});
