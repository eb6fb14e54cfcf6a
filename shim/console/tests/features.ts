// Tests the console together with the server's other features, and while the cluster is in trouble.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import type { Cluster } from "../src/cluster";
import { problems } from "../src/problems";
import { cluster, visit } from "./fixtures";
import { Client, DETCD, PASSWORD, folder, freeUrls, healthy, run, signIn, startMember, until } from "./harness";

const openssl = (args: string) => run("openssl", args.split(" "));

/** Creates a key and a certificate with a CN, which is self-signed for "ca". Returns their paths. */
async function certify(name: string) {
  const [keyPath, certPath] = ["key", "crt"].map((kind) => `${folder}/${name}.${kind}`);
  const leaf = `-CA ${folder}/ca.crt -CAkey ${folder}/ca.key -addext basicConstraints=CA:FALSE`;
  const key = `-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${keyPath}`;
  await openssl(`req -x509 -utf8 -subj /CN=${name} ${key} -out ${certPath}${name === "ca" ? "" : ` ${leaf}`}`);
  return { keyPath, certPath };
}

test("every page has a banner for a dead member and for an alarm, until they are gone", async (context) => {
  const [home, , victim] = await cluster(context, 3);
  const { page, open, region, shows } = await visit(context, home.url, "cluster");
  await shows("Reachable", "3 of 3");
  assert.equal(await region("Problems").count(), 0);
  const alarm = (action: string) => new Client(home.url).call("maintenance/alarm", { action, alarm: "CORRUPT" });
  await alarm("ACTIVATE");
  await victim.kill();
  for (const name of ["keys", "load", "leases", "cluster"]) {
    await open(name);
    await page.reload();
    await shows("Problems", /Alarm CORRUPT\. No quorum .* writes are rejected.*infra3 is unreachable/);
  }
  victim.start();
  await until("the alarm to end", () => alarm("DEACTIVATE").then(() => true));
  await region("Problems").waitFor({ state: "detached" });
  await home.kill();
  await shows("Problems", "This member does not respond");
});

test("each member's memory is shown against its own limit, and a key can be deleted in its alarm", async (context) => {
  const [home, unlimited, small] = await cluster(context, 3, "--memory-limit-bytes=4000000000");
  await new Client(home.url).put("/junk", "x");
  for (const [member, limit] of [[unlimited, -1] as const, [small, 1_000_000] as const]) {
    await member.kill();
    member.start([`--memory-limit-bytes=${limit}`]);
  }
  const { open, shows, click } = await visit(context, home.url, "cluster");
  await shows("Members", /infra1.*\d MB of 4 GB.*infra2.*\d MB, no limit.*infra3.*\d MB of 1 MB/);
  await shows("Memory", /^Memory\d+%infra3: [\d.]+ MB of 1 MB$/);
  await open("keys?key=/junk");
  await shows("Problems", "Alarm NOMEMORY on infra3");
  for (const name of ["Edit", "Save"]) await click(name);
  await shows("/junk", "a member is low on memory");
  for (const name of ["Cancel", "Delete…", "Delete"]) await click(name);
  await shows("Versions", "deleted");
});

test("the banner warns before the limits, and names a full disk and a member without a leader", async (context) => {
  const [home] = await cluster(context, 3);
  const options = { method: "POST", headers: { "Detcd-Console": "1" } };
  const state = async () => (await (await fetch(`${home.url}/console/api/cluster`, options)).json()) as Cluster;
  await until("no problem", async () => !problems(await state()).length);
  const troubled = await state();
  const [one, two, three] = troubled.members.toSorted((a, b) => a.name.localeCompare(b.name));
  Object.assign(one, { role: "leader", memory: { used_bytes: 70, reserved_bytes: 15, limit_bytes: 100 } });
  Object.assign(two, { role: "follower", memory: null, disk_full: true });
  Object.assign(three, { role: "follower", leaderless: true });
  troubled.members = [one, two, three];
  troubled.store = { keys: 1, bytes: 90, quota_bytes: 100 };
  const found = () => problems(troubled).map((problem) => problem.what);
  assert.deepEqual(found(), [
    "The disk of infra2 is full.",
    "infra3 has no contact with the leader.",
    "infra1 is at 85% of its memory limit.",
    "The store is at 90% of its quota.",
  ]);
  one.role = "follower";
  assert.deepEqual(found().slice(0, 2), ["No leader is reachable.", "The disk of infra2 is full."]);
});

test("the banner names a split brain", async (context) => {
  const members = await cluster(context, 3);
  await new Client(members[0].url).put("first", "history");
  for (const member of members) await member.kill();
  for (const member of members.slice(1)) {
    rmSync(member.dataDir, { recursive: true });
    member.start();
  }
  await healthy(members[1].url);
  members[0].start();
  const { shows } = await visit(context, members[1].url, "keys");
  await shows("Problems", /Split brain: infra\d rejects infra\d/);
});

test("a password replaces the browser's certificate, which does not take over when the token ends", async (context) => {
  const [ca, server, identity] = [await certify("ca"), await certify("server"), await certify("jürgen")];
  const url = (await freeUrls(1))[0].replace("http", "https");
  const tls = [`--cert-file=${server.certPath}`, `--key-file=${server.keyPath}`, `--trusted-ca-file=${ca.certPath}`];
  const [member] = await cluster(context, 1, ...tls, "--client-cert-auth", `--listen-client-http-urls=${url}`);
  const options = { ignoreHTTPSErrors: true, clientCertificates: [{ origin: url, ...identity }] };
  const { page, open, region, shows, click } = await visit(context, url, "keys", options);
  await page.getByText("auth is disabled").waitFor();
  const root = await new Client(member.url).enableAuth({ jürgen: "/jürgen/", 爱丽丝: "/app/" });
  for (const key of ["/jürgen/key", "/app/key"]) await root.put(key, "old");
  await page.getByText("jürgen, by certificate").waitFor();
  for (const name of ["Sign in with a password", "Cancel"]) await click(name);
  await shows("Tree", /^\/jürgen\/1 key ›$/);
  await click("Sign in with a password");
  await signIn(page, "爱丽丝");
  await shows("Tree", /^\/app\/1 key ›$/);
  await open("keys?key=/app/key");
  await click("Edit");
  await page.getByLabel("New value").fill("draft");
  await root.call("auth/user/changepw", { name: "爱丽丝", password: PASSWORD });
  await signIn(page, "爱丽丝");
  await click("Save");
  await shows("Value", "draft");
  await click("Sign out");
  await open("keys?key=/jürgen/key");
  for (const name of ["Delete…", "Delete"]) await click(name);
  await region("Versions").getByText("deleted").waitFor();
});

test("with JWTs, a draft outlives a change of roles, and disabling auth ends the sign-in", async (context) => {
  writeFileSync(`${folder}/jwt.key`, randomBytes(32).toString("hex"));
  const [member] = await cluster(context, 1, `--auth-token=jwt,sign-method=HS256,priv-key=${folder}/jwt.key`);
  const root = await new Client(member.url).enableAuth({ jürgen: "/app/" });
  await root.put("/app/key", "old");
  const { page, shows, click } = await visit(context, member.url, "keys?key=/app/key");
  await signIn(page, "jürgen");
  await click("Edit");
  await page.getByLabel("New value").fill("draft");
  await root.call("auth/role/add", { name: "new" });
  await signIn(page, "jürgen");
  await click("Save");
  await shows("Value", "draft");
  await click("Sign out");
  await page.getByLabel("Password").waitFor();
  await (await root.logIn("root")).call("auth/disable");
  await page.getByText("auth is disabled").waitFor();
});

test("a member that joins is in the banner until it starts, and as a learner says what it serves", async (context) => {
  const [voter] = await cluster(context, 1);
  const [client, [url, peer]] = [new Client(voter.url), await freeUrls(2)];
  await client.put("/key", "value");
  const addLearner = () => client.call("cluster/member/add", { peerURLs: [peer], isLearner: true });
  await until("a learner", () => addLearner().then(() => true));
  const first = await visit(context, voter.url, "keys");
  await first.shows("Problems", /^Member \w+ was added, but has not started. Start it, or remove it.$/);
  const flags = [`--initial-cluster=infra1=${voter.peer},new=${peer}`, "--initial-cluster-state=existing"];
  const learner = startMember({ name: "new", url, peer }, ["--enable-console", ...flags]);
  context.after(learner.kill);
  await first.region("Problems").waitFor({ state: "detached" });
  await until("the learner", async () => (await fetch(`${url}/health?serializable=true`)).ok);
  const { open, region, shows } = await visit(context, url, "keys");
  await shows("Problems", "This member is a learner");
  await shows("Live changes", "Open a voting member");
  await open("keys?key=/key");
  await shows("/key", "Open a voting member");
  assert.equal(await region("/key").getByRole("button").count(), 0);
});

test("the console and top work without the gateway, with encryption and with a WAL directory", async (context) => {
  writeFileSync(`${folder}/master.key`, randomBytes(32).toString("hex"));
  const flags = [`--encryption-key-file=${folder}/master.key`, `--wal-dir=${folder}/wal`];
  const [member] = await cluster(context, 1, "--enable-grpc-gateway=false", ...flags);
  const { page, open, shows, click } = await visit(context, member.url, "keys?prefix=/secret&new");
  await page.getByLabel("New value").fill("plain");
  await click("Create");
  await shows("Value", "plain");
  await open("keys");
  await shows("Live changes", "watching");
  await open("cluster");
  await shows("Members", / of [\d.]+ [MGT]B[\d.]+ MB/);
  assert.match(await run(DETCD, ["top", `--endpoints=${member.url}`]), /\/secret/);
});
