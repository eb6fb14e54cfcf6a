// Times each page on one member with many keys, until the frame after its data has arrived.

import { setTimeout as sleep } from "node:timers/promises";

import { Client, DETCD, launch, median, run, startCluster } from "./harness";

const keys = Number(process.argv[2] ?? 10_000_000);
const [{ url }] = await startCluster(1, ["--enable-console", "--quota-backend-bytes=-1"]);
const fill = (args: string) => run(`${DETCD}-load`, [...args.split(" "), `--endpoints=${url}`, "--value-bytes=100"]);
// Half of the keys are in one flat directory, and half in a thousand namespaces.
await fill(`--op=get --ops=1 --preload=${keys / 2}`);
await fill(`kube fill --random --objects=${keys / 2}`);
await fill("--op=lease-grant --ops=10000");
for (let at = 0; at < 30; at++) await new Client(url).contend(`/locks/${at % 10}`);

const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
await page.addInitScript(() => {
  new MutationObserver(() => {
    if (!document.querySelector(".card") || document.querySelector("[aria-busy], p[role=alert]")) return;
    requestAnimationFrame(() => setTimeout(() => performance.mark("shown")));
  }).observe(document, { childList: true, subtree: true });
});

async function shownAt() {
  await sleep(400);
  return (await page.waitForFunction(() => performance.getEntriesByName("shown")[0]?.startTime)).jsonValue();
}

async function follow(hash: string) {
  const began = await page.evaluate(async (hash) => {
    // A mark for the previous page may be pending.
    await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
    performance.clearMarks();
    location.hash = hash;
    return performance.now();
  }, hash);
  return (await shownAt()) - began;
}

const middle = `load/${String(keys >> 2).padStart(11, "0")}`;
const pages = {
  cluster: "cluster",
  "keys: root": "keys",
  "keys: 1,000 namespaces": "keys?prefix=/kubeload/pods/",
  "keys: middle of the flat half": `keys?prefix=load/&from=${middle}`,
  "keys: search": `keys?prefix=${middle.slice(0, -3)}`,
  "one key": `keys?prefix=load/&key=${middle}`,
  load: "load",
  "leases and locks": "leases",
};
await page.goto(`${url}/console/`);
console.log(`${await page.locator("[aria-label=Keys] strong").innerText()} keys; milliseconds, of five tries`);
const table: Record<string, object> = {};
for (const [name, hash] of Object.entries(pages)) {
  const [links, reloads]: number[][] = [[], []];
  for (let round = 0; round < 5; round++) {
    await follow(hash.startsWith("keys") ? "leases" : "keys?prefix=none");
    links.push(Math.round(await follow(hash)));
    await page.reload();
    reloads.push(Math.round(await shownAt()));
  }
  table[name] = {
    "link, median": median(links),
    "link, max": Math.max(...links),
    "reload, median": median(reloads),
    "reload, max": Math.max(...reloads),
  };
}
console.table(table);
await browser.close();
