// Tests the overview and the pages of several runs in a real browser. `samples` writes the pages.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { statSync } from "node:fs";
import { dirname, join } from "node:path";
import { env } from "node:process";
import { test } from "node:test";

import { open, page } from "./opened.js";

const folder = dirname(env.REPORT);
const show = (name) => open(join(folder, `${name}.html`));
const box = (selector) => page.locator(selector).first().boundingBox();
const selectedSeconds = async () => +(await page.textContent("#event h2")).match(/at (-?[\d.]+)s/)[1];

/** Selects the interval between two shares of the overview. */
async function drag(from, to) {
  const { x, y, width } = await box(".shade");
  await page.mouse.move(x + from * width, y + 100);
  await page.mouse.down();
  await page.mouse.move(x + to * width, y + 100);
  await page.mouse.up();
}

for (const width of [800, 1440]) {
  for (const name of ["passing", "bound", "sweep", "etcd", "servers"]) {
    test(`${name} fits ${width} pixels, explains the failover, and shows HTML as text`, async () => {
      await page.setViewportSize({ width, height: 900 });
      await show(name);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
      assert.match(await page.textContent(".incidents li"), /^At [12].* suffered.*no leader.*after crash m\d \(leader\)/);
      assert.ok(Math.abs((await box(".incident")).x - (await box(".mark.faults")).x) < width / 20);
      assert.ok((await box(".chart .dots.Write")).width > width / 2);
      assert.ok((await page.locator(".span.Leader").count()) >= 2);
      assert.match(await page.getAttribute(".mark[title^=put]", "title"), /<u>key<\/u> .*<\/script>/);
      assert.equal(await page.locator("u").count(), 0);
    });
  }
}

test("a passing run and an exceeded bound open on the fault, under its time in the file", async () => {
  for (const name of ["passing", "bound"]) {
    await show(name);
    assert.match(await page.textContent("#event"), /FAULT crash/);
    assert.match(await page.textContent("#keys"), /<u>key<\/u>/);
    assert.ok(Math.abs((await box('.tick:text-is("2s")')).x - (await box(".mark.faults")).x) < 1);
  }
  assert.match(await page.textContent("h1"), /^Bound exceeded: write_outage_ms/);
});

test("variants and servers share their axes", async () => {
  for (const name of ["sweep", "servers"]) {
    await show(name);
    const axes = await page.$$eval(".chart", (charts) =>
      charts.map((chart) => [...chart.querySelectorAll(".tick, .level")].map((it) => it.outerHTML).join()),
    );
    assert.deepEqual(axes, [axes[0], axes[0]]);
  }
});

test("a simulated hour is small and whole, and the command brings any interval", async () => {
  assert.ok(statSync(join(folder, "hour.html")).size < 5e6);
  await show("hour");
  assert.ok((await box(".dots.Write")).width > 0.98 * (await box(".shade")).width);
  assert.match(await page.textContent("#event"), /FAULT crash/);
  assert.ok(await page.isHidden("#omitted"));
  await drag(0.1, 0.105);
  assert.ok(await page.isVisible("#omitted"));
  execSync(await page.textContent("#interval"), { cwd: folder });
  await show("interval");
  await drag(0.102, 0.103);
  assert.ok(Math.abs((await selectedSeconds()) - (0.102 * 3_630 - 20)) < 4);
  assert.ok(await page.isHidden("#omitted"));
});
