// Increments a counter with the software transactions of etcd3. One that throws may or may not have committed.
//
// The library's bug: it resends a commit whose reply was lost. The compare then fails, which it takes for a conflict,
// and so it runs the transaction again.
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3 } from "etcd3";

const increments = 100;
const client = new Etcd3({
  hosts: process.env.ETCD_ENDPOINTS.split(","),
  defaultCallOptions: () => ({ deadline: Date.now() + 1000 }),
});

async function increment(tx) {
  return tx.put("counter").value((await tx.get("counter").number()) + 1);
}

// Returns the counter, as soon as the cluster answers.
async function read() {
  for (;;) {
    try {
      return await client.get("counter").number();
    } catch {
      await sleep(50);
    }
  }
}

for (let tried = 1; tried <= increments; tried++) {
  await client.stm().transact(increment).catch(() => {});
  const counter = await read();
  if (counter > tried) {
    console.error(`the counter is ${counter} after ${tried} increments`);
    process.exit(1);
  }
  await sleep(30);
}
client.close();
