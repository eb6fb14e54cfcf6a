// Tests an HTML report in a real browser. The script `check` runs this file.

import assert from "node:assert/strict";
import { test } from "node:test";

import { page } from "./opened.js";

const picture = () => page.$eval("canvas", (canvas) => canvas.toDataURL());
const selected = () => page.textContent("#event h2");
const events = async () => +(await page.textContent("#count")).split(" of ")[1];

test("the shrunk run comes first, with the violation, and the full one behind it", async () => {
  assert.match(await page.textContent("h1"), /violated at/);
  const invariant = (await page.textContent("#invariant")).replace("Invariant: ", "");
  assert.equal((await page.innerText("body")).split(invariant).length, 2);
  assert.equal(await page.textContent("[aria-pressed=true]"), "Shrunk run");
  assert.ok((await page.textContent("h1")) && (await page.locator("#story .Main").count()));
  assert.ok((await page.locator("#curve circle").count()) > 2 && (await page.textContent("#conclusion")));
  const opened = await picture();
  await page.click("#whole");
  assert.ok((await picture()) !== opened);
  assert.ok(await page.locator(".row.way").count());
  const few = await events();
  await page.click("text=Full run");
  assert.ok((await events()) > few);
});

test("all that shrinking has left comes before what the members did", async () => {
  await page.click("text=Shrunk run");
  assert.match(await page.textContent("#settings"), /^\d members?/);
  assert.match(await page.textContent("#causes"), /watch/);
  const top = async (selector) => (await page.locator(selector).boundingBox()).y;
  assert.ok((await top("#causes")) < (await top("#story")));
  await page.click("text=Full run");
});

test("the impact has the operations, the latencies and the knobs", async () => {
  assert.match(await page.textContent("#operations"), /\d+ planned: \d+ succeeded/);
  assert.match(await page.textContent("#figures"), /writeslatency p50 \d/);
  assert.match(await page.textContent("#knobs"), /^knobs:/);
});

test("the lanes are drawn, and zoom in and out again", async () => {
  await page.click("#whole");
  const whole = await picture();
  await page.click("#in");
  assert.ok((await picture()) !== whole);
  await page.click("#whole");
  assert.ok((await picture()) === whole);
});

test("a click selects, and keys go back and forth", async () => {
  await page.click("#violation");
  await page.click("#whole");
  const last = await selected();
  await page.click("canvas");
  const middle = await selected();
  assert.notEqual(middle, last);
  await page.keyboard.press("ArrowLeft");
  assert.notEqual(await selected(), middle);
  await page.keyboard.press("ArrowRight");
  assert.equal(await selected(), middle);
  await page.click("#violation");
  assert.equal(await selected(), last);
});

test("search finds an election, and the members show what it changed", async () => {
  await page.fill("#search", "IS LEADER in term");
  await page.click(".row");
  assert.match(await page.textContent("#event"), /is Leader in term/);
  assert.match(await page.textContent("#members .changed"), /Leader$/);
  await page.fill("#search", "<nothing has this>");
  assert.equal(await page.locator(".row").count(), 0);
});
