// Tests typical application usage of etcd3, a pure JavaScript gRPC client, and reports failures:
//
//     node client.js [steady] ENDPOINT...
//
// With `steady`, it watches, writes and renews a lease for 30 seconds, during which members may restart one by one.
// For https endpoints, it uses a client certificate from the directory $CERTIFICATES and a restricted user.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3, EtcdAuthenticationFailedError, EtcdPermissionDeniedError } from "etcd3";

const LARGE = 10 << 20;
const MANY = 1000;
const STEADY_SECONDS = 30;
const CANCELLED = 1;
const DEADLINE_EXCEEDED = 4;

const isSteady = process.argv[2] === "steady";
const endpoints = process.argv.slice(isSteady ? 3 : 2);
const isSecure = endpoints[0].startsWith("https:");
// grpc-js sends the host as the TLS server name, and Node.js rejects an IP address there.
const hosts = isSecure ? endpoints.map((url) => url.replace("127.0.0.1", "localhost")) : endpoints;

function connect(password) {
  const options = { hosts, grpcOptions: { "grpc.max_receive_message_length": 2 * LARGE } };
  if (isSecure) {
    const read = (name) => readFileSync(`${process.env.CERTIFICATES}/${name}`);
    const [rootCertificate, certChain, privateKey] = ["ca.crt", "nameless.crt", "nameless.key"].map(read);
    options.credentials = { rootCertificate, certChain, privateKey };
    options.auth = { username: "app", password };
  }
  return new Etcd3(options);
}

const root = connect("secret");
const client = root.namespace("clients/node/");

async function basics() {
  const watcher = await client.watch().key("key").create();
  const seen = [];
  watcher.on("put", (kv) => seen.push(`put ${kv.value}`));
  watcher.on("delete", () => seen.push("delete"));
  await client.put("key").value("one");
  assert.equal(await client.get("key").string(), "one");
  const changed = await client.if("key", "Value", "==", "one").then(client.put("key").value("two")).commit();
  assert.ok(changed.succeeded);
  assert.equal((await client.delete().key("key")).deleted, "1");
  while (seen.length < 3) await once(watcher, "data");
  assert.deepEqual(seen, ["put one", "put two", "delete"]);
  await watcher.cancel();
}

// A key outlives its lease's time to live while that is kept alive, and goes with the lease.
async function lease() {
  const granted = client.lease(2);
  await granted.put("leased").value("here");
  await sleep(4000);
  assert.equal(await client.get("leased").string(), "here");
  await granted.revoke();
  assert.equal(await client.get("leased").string(), null);
}

// The library's own watches share a stream and hide how it ends, so these are streams of their own.
async function watch(key, options, through = root) {
  const stream = await through.watchClient.watch(options);
  stream.write({ create_request: { key: Buffer.from(key) } });
  const [response] = await once(stream, "data");
  assert.ok(response.created && !response.canceled, response.cancel_reason);
  return stream;
}

// The library may close its connection when a stream ends, so the next call has to wait for that.
async function cancel(stream) {
  const ended = once(stream, "error");
  stream.cancel();
  assert.equal((await ended)[0].code, CANCELLED);
}

async function endEarly() {
  // At the deadline, etcd resets the stream, which the library takes for a cancellation if its own clock is behind.
  const codes = [];
  while (codes.length < 5) {
    const late = await watch("clients/node/never", { deadline: Date.now() + 1000 });
    codes.push((await once(late, "error"))[0].code);
  }
  assert.ok(codes.includes(DEADLINE_EXCEEDED), `the codes are ${codes}`);

  await cancel(await watch("clients/node/never"));

  await client.put("after").value("all");
  assert.equal(await client.get("after").string(), "all");
}

async function largeValue() {
  const value = Buffer.alloc(LARGE, "0123456789abcdef");
  await client.put("large").value(value);
  assert.ok(value.equals(await client.get("large").buffer()));
}

async function atOnce(call) {
  return Promise.all(Array.from({ length: MANY }, (_, number) => call(number)));
}

async function callsAtOnce() {
  await atOnce(async (number) => {
    await client.put(`call/${number}`).value(number);
    assert.equal(await client.get(`call/${number}`).number(), number);
  });
}

// After so many cancellations the library shuns the members for a while, so the watches have a client of their own.
async function watchesAtOnce() {
  const own = connect("secret");
  const streams = await atOnce(() => watch("clients/node/watched", {}, own));
  const told = streams.map((stream) => once(stream, "data"));
  await client.put("watched").value("seen");
  for (const [response] of await Promise.all(told)) {
    assert.equal(response.events[0].kv.value.toString(), "seen");
  }
  await Promise.all(streams.map(cancel));
  own.close();
}

// What the user's role does not allow is refused, and so is a wrong password.
async function refusals() {
  await assert.rejects(root.put("forbidden").value("").exec(), EtcdPermissionDeniedError);
  await assert.rejects(root.get("forbidden").exec(), EtcdPermissionDeniedError);
  const stream = await root.watchClient.watch();
  stream.write({ create_request: { key: Buffer.from("forbidden") } });
  assert.match((await once(stream, "data"))[0].cancel_reason, /permission denied/);
  await cancel(stream);
  const stranger = connect("wrong");
  await assert.rejects(stranger.get("clients/node/key").exec(), EtcdAuthenticationFailedError);
  stranger.close();
}

// A watch leaves out nothing that is written while members restart, and a lease that is kept alive outlasts it.
async function steady() {
  const granted = client.lease(5);
  granted.on("lost", (error) => console.error("the lease is lost:", error));
  const leased = await granted.put("leased").value("here");
  const watcher = await client.watch().prefix("numbered/").startRevision(leased.header.revision).create();
  const seen = [];
  watcher.on("put", (kv) => seen.push(Number(kv.mod_revision)));
  const written = await writeNumbers();
  assert.equal(await client.get("leased").string(), "here");
  await granted.revoke();
  assert.equal(await client.get("leased").string(), null);

  const signal = AbortSignal.timeout(10000);
  while (!seen.includes(written.at(-1))) await once(watcher, "data", { signal });
  await watcher.cancel();
  assert.ok(seen.every((revision, at) => at === 0 || seen[at - 1] < revision), `the watch saw ${seen}`);
  assert.deepEqual(written.filter((revision) => !seen.includes(revision)), [], "the watch left out writes");
}

// Writes a key after the other, each until a member has taken it, and gives their revisions.
async function writeNumbers() {
  const revisions = [];
  const end = Date.now() + STEADY_SECONDS * 1000;
  while (Date.now() < end) {
    try {
      const put = await client.put(`numbered/${revisions.length}`).value("");
      revisions.push(Number(put.header.revision));
    } catch (error) {
      console.error("again after:", error.message);
    }
    await sleep(100);
  }
  return revisions;
}

const steps = isSteady ? [steady] : [basics, lease, endEarly, largeValue, callsAtOnce, watchesAtOnce];
if (isSecure) steps.push(refusals);
for (const step of steps) {
  try {
    await step();
  } catch (error) {
    console.error(`${step.name}:`, error);
    process.exit(1);
  }
}
await client.delete().all();
root.close();
const done = isSteady
  ? `a lease and a watch outlasted ${STEADY_SECONDS} seconds`
  : `basics, deadline, cancellation, ${LARGE >> 20} MiB both ways, ${MANY} calls and ${MANY} watches at once`;
console.log(isSecure ? `${done}, refusals` : done);
