// Tests the console in a real browser, against three members.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, afterEach, test } from "node:test";

import { fromHex, parseKey, showKey, toHex } from "../src/bytes";
import { readable } from "../src/formats";
import { Client, base64, freeUrls, launch, signIn, startCluster, steps, under, until } from "./harness";

const MARKUP = `<img src=x onerror=alert(1)>"'&amp;`;
const members = await startCluster(3, ["--enable-console", "--warning-unary-request-duration=1us"]);

async function trueLeader() {
  for (const member of members.filter((member) => !member.child.killed)) {
    if ((await (await fetch(`${member.url}/metrics`)).text()).includes("\netcd_server_is_leader 1")) return member;
  }
}

const firstLeader = await trueLeader();
const home = members.find((member) => member !== firstLeader)!;
const [root, browser] = [new Client(home.url), await launch()];
const page = await browser.newPage();
const complaints: unknown[] = [];
page.on("pageerror", (error) => complaints.push(error));
page.on("dialog", (dialog) => complaints.push(dialog.message()));
page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
page.on("request", (request) => request.url().startsWith(`${home.url}/console`) || complaints.push(request.url()));
afterEach(() => assert.deepEqual(complaints.splice(0), []));
after(() => browser.close());

const open = (name: string, query = {}) => page.goto(`${home.url}/console/#${name}?${new URLSearchParams(query)}`);
const { region, shows, click } = steps(page);
const namesLeader = (name: string) =>
  until(`${name} to name the leader`, async () =>
    (await region(name).innerText()).includes((await trueLeader())!.name),
  );
const stored = (key: string | Buffer, value?: string) =>
  until(`${key} to be ${value}`, async () => (await root.get(key))?.value === value);

const field = (number: number, bytes: string) => String.fromCharCode(8 * number + 2, bytes.length) + bytes;
const METADATA = field(1, "web-0") + field(3, "shop") + field(11, field(1, "tier") + field(2, "front"));
const POD = "k8s\0" + field(1, field(1, "v1") + field(2, "Pod")) + field(2, field(1, METADATA));

test("random bytes survive the editor's encodings, and no damaged object breaks the viewer", () => {
  for (let seed = 0; seed < 5000; seed++) {
    const bytes = createHash("sha256")
      .update(`${seed}`)
      .digest()
      .toString("latin1", 0, seed % 9);
    for (const key of [bytes, `\xef\xbb\xbf\\x41${bytes}`]) assert.equal(parseKey(showKey(key)), key);
    assert.equal(fromHex(toHex(bytes)), bytes);
    const at = seed % POD.length;
    assert.ok(readable(POD.slice(0, at) + bytes + POD.slice(at + bytes.length)).text);
  }
});

test("a page of another origin cannot write, even without auth", async () => {
  const site = createServer((_, response) => response.end("another site"))
    .listen(0, "127.0.0.1")
    .unref();
  await once(site, "listening");
  const other = await browser.newPage();
  const attempt = (url: string) =>
    other.evaluate(
      async ([url, body]) => {
        await fetch(url, { method: "POST", mode: "no-cors", body }).catch(() => {});
        await fetch(url, { method: "POST", headers: { "Detcd-Console": "1" }, body }).catch(() => {});
      },
      [url, JSON.stringify({ key: base64("forged"), value: base64("x") })],
    );
  await other.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}`);
  for (const path of ["v3", "console/api/v3"]) await attempt(`${home.url}/${path}/kv/put`);
  assert.equal(await root.get("forged"), undefined);
  await other.goto(`${home.url}/console`);
  await attempt(`${home.url}/console/api/v3/kv/put`);
  assert.ok(await root.get("forged"), "the same request works from the member's own origin");
  await other.close();
});

test("the console works over TLS and HTTP/2", async () => {
  const url = (await freeUrls(1))[0].replace("http", "https");
  const [member] = await startCluster(1, ["--enable-console", "--auto-tls", `--listen-client-http-urls=${url}`]);
  const secure = await browser.newPage({ ignoreHTTPSErrors: true });
  await secure.goto(`${url}/console/#keys`);
  await secure.getByText("watching").waitFor();
  await new Client(member.url).put("greeting", "hello");
  await secure.getByLabel("Live changes").getByText("greeting").click();
  await secure.getByText("hello").waitFor();
  assert.equal(
    await secure.evaluate(() => performance.getEntriesByType("navigation")[0].toJSON().nextHopProtocol),
    "h2",
  );
  await secure.close();
  member.child.kill();
});

test("the cluster page names the true leader, and shows alarms, slow requests and charts", async () => {
  await root.enableAuth({ app: "/app/", [MARKUP]: "/odd/" });
  await open("cluster");
  await signIn(page, "root");
  await namesLeader("Leader");
  await shows("Reachable", "3 of 3");
  await shows("Slow requests", "127.0.0.1");
  await shows("Store size", /\d B/);
  await root.call("maintenance/alarm", { action: "ACTIVATE", memberID: "1", alarm: "NOSPACE" });
  await page.getByText("Alarm NOSPACE").waitFor();
  await root.call("maintenance/alarm", { action: "DEACTIVATE", memberID: "1", alarm: "NOSPACE" });
});

test("a key is found by keyboard and rolled back, and keeps its lease", async () => {
  const [good, lease] = [await root.put("/app/config", '{"replicas":3}'), await root.grant()];
  await root.put("/app/config", '{"replicas":0}', lease);
  await root.put("/app/cache", "x");
  await open("keys");
  await shows("Tree", "/app/");
  await page.keyboard.type("//app/c\n");
  await shows("Tree", "config");
  while (!(await region("Tree").locator(":focus").count())) await page.keyboard.press("Tab");
  for (const key of ["ArrowDown", "Enter"]) await page.keyboard.press(key);
  await shows("Difference", /- +"replicas": 3\+ +"replicas": 0/);
  for (const name of [good, "Restore this version…", "Restore"]) await click(name);
  await stored("/app/config", '{"replicas":3}');
  assert.equal((await root.get("/app/config"))!.lease, lease);
});

test("an edit shows a conflict instead of overwriting", async () => {
  await open("keys", { key: "/app/cache" });
  await shows("Value", /^x$/);
  await click("Edit");
  await page.getByLabel("New value").fill("mine\nalone");
  await shows("Versions", await root.put("/app/cache", "theirs"));
  await click("Save");
  await shows("Difference", "-theirs+mine");
  assert.equal((await root.get("/app/cache"))!.value, "theirs");
  await click("Save anyway");
  await stored("/app/cache", "mine\nalone");
});

test("a key is created, deleted and brought back", async () => {
  await open("keys", { prefix: "/app/new", new: "" });
  await page.getByLabel("New value").fill("fresh");
  for (const name of ["Create", "Delete…", "Delete"]) await click(name);
  await shows("Versions", "deleted");
  await region("Versions").getByRole("button").last().click();
  for (const name of ["Restore this version…", "Restore"]) await click(name);
  await stored("/app/new", "fresh");
});

test("a draft outlives its session, and warns that its lease is gone", async () => {
  const lease = await root.grant();
  await root.put("/draft", "leased", lease);
  await open("keys", { key: "/draft" });
  await shows("Value", "leased");
  await click("Edit");
  await page.getByLabel("New value").fill("kept");
  await page.evaluate(() => sessionStorage.setItem("token", "expired.1"));
  await page.getByLabel("New value").waitFor({ state: "hidden" });
  await root.call("lease/revoke", { ID: lease });
  await signIn(page, "root");
  await click("Save");
  await shows("/draft", "will never expire");
  await click("Save anyway");
  await stored("/draft", "kept");
  for (const complaint of complaints.splice(0)) assert.match(String(complaint), /status of 40[01]/);
});

test("each format is readable", async () => {
  for (const [format, value, text] of [
    ["JSON", '{"id":12345678901234567890}', '"id": 12345678901234567890'],
    ["YAML", "a:\n  - b", "- b"],
    ["text", "grüße", "grüße"],
    ["binary", "\0\x01A", "00 01 41"],
    ["Kubernetes", POD, "kind: Pod metadata: name: web-0 namespace: shop labels: tier: front"],
  ]) {
    await root.put("/value", value);
    await open("keys", { key: "/value" });
    await shows("/value", format);
    await shows("Value", text);
  }
});

test("hostile keys, values and names stay text, also as live changes", async () => {
  await open("keys", { prefix: "/odd/" });
  await shows("Live changes", "watching");
  const [odd, binary] = [await new Client(home.url).logIn(MARKUP), Buffer.from("/odd/\xff\0?#", "latin1")];
  for (const key of [`/odd/${MARKUP}`, "/odd/\u202egnp.exe", binary]) await odd.put(key, MARKUP);
  for (const text of [MARKUP, "\\xe2\\x80\\xaegnp.exe", "\\xff\\x00?#"]) {
    for (const name of ["Live changes", "Tree"]) await shows(name, text);
  }
  await region("Tree").getByText("\\xff").click();
  await shows("Value", MARKUP);
  await odd.contend("/odd/election", MARKUP);
  await open("leases");
  await shows("Locks and elections", `leads ${MARKUP}${MARKUP}`);
  await open("load");
  await shows("Users", MARKUP);
  assert.equal(await page.locator("main img").count(), 0);
});

test("a watcher that does not read is named until it leaves", async () => {
  const stream = await (await new Client(home.url).logIn("app")).open("watch", { create_request: under("/app/") });
  for (let count = 0; count < 30; count++) await root.put("/app/cache", "x".repeat(500_000));
  await shows("Lagging watchers", /app 127.*key:"\/app\/"/);
  await shows("Space by prefix", "/app/cache");
  stream.destroy();
  await shows("Lagging watchers", "All watchers keep up");
});

test("a limited user receives nothing that it may not read", async () => {
  for (const name of ["/secret/lock", "/app/lock", "/app/lock"]) await root.contend(name);
  await click("Sign out");
  await page.getByLabel("Password").waitFor();
  const bodies: Promise<string>[] = [];
  page.on("requestfinished", (request) =>
    bodies.push(
      request
        .response()
        .then((response) => response!.text())
        .catch(() => ""),
    ),
  );
  await signIn(page, "app");
  await shows("Reachable", "3 of 3");
  assert.doesNotMatch(await page.innerText("body"), /Load|Store|Slow|On disk|Memory/);
  await open("keys");
  await shows("Live changes", "watching");
  for (const key of ["/secret/key", "/app/cache"]) await root.put(key, "x");
  await shows("Live changes", "/app/cache");
  await shows("Keys", /^Keys5New keyall\/app\/5 keys ›$/);
  assert.doesNotMatch(await page.innerText("body"), /secret/);
  await open("leases");
  await shows("Locks and elections", /\/app\/lockholds.*waits, 1 of 1/);
  await shows("Leases", "/app/config");
  const received = (await Promise.all(bodies)).join();
  assert.ok(received.includes(base64("/app/c")));
  for (const text of ["secret", base64("/secre"), base64("/od"), "quota_bytes", "disk_bytes", "used_bytes", "address"])
    assert.ok(!received.includes(text), text);
});

test("a killed member is noticed within three seconds, and the next leader is named", async (context) => {
  await open("cluster");
  await shows("Reachable", "3 of 3");
  let leader = home;
  await until("a leader that does not serve the page", async () => {
    const current = await trueLeader();
    if (current === home) {
      const other = await new Client(members.find((member) => member !== home)!.url).logIn("root");
      const { header } = await other.call<{ header: { member_id: string } }>("maintenance/status");
      await root.call("maintenance/transfer-leadership", { targetID: header.member_id });
    }
    leader = current ?? home;
    return leader !== home;
  });
  const killed = Date.now();
  leader.child.kill("SIGKILL");
  await region("Members")
    .filter({ hasText: `${leader.name}unreachable` })
    .waitFor({ timeout: 3000 });
  context.diagnostic(`noticed after ${Date.now() - killed} ms`);
  for (const name of ["Leader", "Recent elections"]) await namesLeader(name);
});

test("the console works without a quorum", async () => {
  members.find((member) => member !== home && !member.child.killed)!.child.kill("SIGSTOP");
  await shows("Reachable", "1 of 3");
  await shows("Leader", "none");
  await shows("Problems", "No quorum: 1 of 3");
  await open("keys", { key: "/app/new" });
  await page.reload();
  await shows("Value", "fresh");
});
