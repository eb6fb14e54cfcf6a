// Clusters and pages that last for one test.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { type TestContext, after } from "node:test";

import type { BrowserContextOptions } from "playwright-core";

import { launch, startCluster, steps, until } from "./harness";

const browser = await launch();
after(() => browser.close());

/** Starts a cluster for one test. */
export async function cluster(context: TestContext, size: number, ...flags: string[]) {
  const members = await startCluster(size, ["--enable-console", ...flags]);
  context.after(() => members.forEach(({ child }) => child.kill("SIGKILL")));
  // The first checkpoint has the cluster version, without which there is no NOMEMORY alarm and no incarnation ID.
  for (const { dataDir } of members)
    await until("a checkpoint", async () => readdirSync(`${dataDir}/member/snap`).some((it) => it.endsWith(".ckpt")));
  return members;
}

/** Opens a page of the console for one test. */
export async function visit(context: TestContext, url: string, hash: string, options?: BrowserContextOptions) {
  const [page, errors] = [await browser.newPage(options), [] as Error[]];
  page.on("pageerror", (error) => errors.push(error));
  context.after(() => page.close().then(() => assert.deepEqual(errors, [])));
  const open = (hash: string) => page.goto(`${url}/console/#${hash}`);
  await open(hash);
  return { page, open, ...steps(page) };
}
