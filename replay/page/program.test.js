// Tests the report of examples/mistakes/libraries/stm.js in a real browser. The script `check` runs this file.

import assert from "node:assert/strict";
import { test } from "node:test";

import { page } from "./opened.js";

test("the first screen has the command, its output, and what the fault did to its calls", async () => {
  assert.match(await page.textContent("#command"), /stm\.js/);
  assert.match(await page.textContent("#output"), /the counter is \d+ after/);
  assert.match(await page.textContent("#story"), /committed.*failed its compare/);
  assert.match(await page.textContent("#notes"), /--only/);
  assert.ok((await page.locator("canvas").boundingBox()).y < page.viewportSize().height);
});

test("the timeline opens on the whole run", async () => {
  const picture = () => page.$eval("canvas", (canvas) => canvas.toDataURL());
  const opened = await picture();
  await page.click("#whole");
  assert.ok((await picture()) === opened);
});
