// Runs three members with ordinary traffic and three planted loads: a prefix that grows, a client that lists
// everything, and a watcher that does not read. Their names are drawn at random, and printed to stderr.

import { randomBytes, randomInt } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { finished } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, DETCD, PASSWORD, launch, run, signIn, startCluster, under } from "./harness";

const shuffle = (items: string[]) =>
  Array.from({ length: items.length }, () => items.splice(randomInt(items.length), 1)[0]);
const users = shuffle(["alder", "birch", "cedar", "hazel", "maple"]);
const prefixes = shuffle(["amber", "coral", "indigo", "olive"].map((name) => `/apps/${name}/`));
const [growing, large, busy, small] = prefixes;
const text = (bytes: number) => randomBytes(bytes / 2).toString("hex");

const members = await startCluster(3);
const { url } = members[0];
const root = await new Client(url).enableAuth(Object.fromEntries(users.map((name) => [name, ""])));
const addresses = shuffle(users.map((_, at) => `127.0.0.${11 + at}`));
const clients = await Promise.all(users.map((name, at) => new Client(url, addresses[at]).logIn(name)));
const [writer, lister, watcher, updater, reader] = clients;

for (let at = 0; at < 200; at++) await root.put(`${large}${at}`, text(20_000));
for (let at = 0; at < 40; at++) await root.put(`${small}${at}`, text(400));
for (const replicas of [2, 3, 5]) {
  await root.put("/config/web", JSON.stringify({ image: `web:1.${replicas}`, replicas, ports: [80, 443], tls: true }));
}
await root.put("/config/routes", "routes:\n  - path: /\n    service: web\n");
for (const [at, client] of clients.entries())
  await (at % 2 ? client.contend("/elections/scheduler", `node-${at}`) : client.contend("/locks/migration"));

async function repeat(intervalMs: number, action: (count: number) => Promise<unknown>) {
  for (let count = 0; ; count++) await Promise.all([action(count).catch(console.error), sleep(intervalMs)]);
}

await watcher.open("watch", { create_request: { ...under(busy), prev_kv: true } });
(await reader.open("watch", { create_request: under(growing) })).resume();
repeat(50, (count) => writer.put(`${growing}${count}`, text(4000)));
repeat(5000, async () => finished((await lister.open("kv/range", under(""))).resume()));
repeat(40, (count) => updater.put(`${busy}${count % 40}`, text(4000)));
repeat(30, (count) => reader.get(`${small}${count % 40}`));
repeat(1000, () => updater.call("kv/range", under(small)));

const top = ["top", `--endpoints=${members.map((member) => member.url)}`, `--user=root:${PASSWORD}`];
console.log(`${url}/console/ (root, password ${PASSWORD})\n${DETCD} ${top.join(" ")}`);
console.error(`The prefix that grows: ${growing}, written by ${users[0]}
The client that lists everything: ${users[1]} at ${addresses[1]}
The watcher that does not read: ${users[2]} at ${addresses[2]}, on ${busy}`);

const [folder] = process.argv.slice(2);
if (folder) {
  // The watcher lags only once the sockets' buffers are full.
  await sleep(60_000);
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${folder}/top.txt`, await run(DETCD, top));
  writeFileSync(`${folder}/top.json`, await run(DETCD, [...top, "-w=json"]));
  const browser = await launch();
  const page = await browser.newPage({ viewport: { width: 1280, height: 720 } });
  await page.goto(`${url}/console/`);
  await signIn(page, "root");
  const pages = {
    cluster: "cluster",
    load: "load",
    keys: "keys?prefix=/apps/",
    key: "keys?prefix=/config/&key=/config/web",
    leases: "leases",
  };
  for (const [name, hash] of Object.entries(pages)) {
    await page.goto(`${url}/console/#${hash}`);
    await sleep(1500);
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${folder}/${name}-${colorScheme}.png`, fullPage: true });
    }
  }
  await browser.close();
  process.exit();
}
