// Compares the servers' CPU time per operation with and without --enable-console. Each round starts a fresh cluster of
// each kind, and loads both at once, so that the machine's noise affects them alike. MEMBERS sets their size.

import { DETCD, median, run, startCluster } from "./harness";

const [rounds = 9, seconds = 3] = process.argv.slice(2).map(Number);
const size = Number(process.env.MEMBERS ?? 1);

async function measure(op: string, members: Awaited<ReturnType<typeof startCluster>>): Promise<number> {
  const target = [
    `--endpoints=${members.map(({ url }) => url)}`,
    `--server-pids=${members.map(({ child }) => child.pid)}`,
  ];
  const report = JSON.parse(await run(`${DETCD}-load`, [...target, `--op=${op}`, `--seconds=${seconds}`, "--json"]));
  members.forEach(({ child }) => child.kill("SIGKILL"));
  if (report.errors) throw new Error(report.first_error);
  return report.server_cpu_us_per_op;
}

for (const op of (process.env.OPS ?? "put,get,range,txn,watch,lease-grant,lease-keepalive").split(",")) {
  const [off, on]: number[][] = [[], []];
  for (let round = 0; round < rounds; round++) {
    const sides = round % 2 ? [on, off] : [off, on];
    const clusters = await Promise.all(sides.map((side) => startCluster(size, [`--enable-console=${side === on}`])));
    await Promise.all(sides.map(async (side, at) => side.push(await measure(op, clusters[at]))));
  }
  const costs = on.map((time, round) => 100 * (time / off[round] - 1));
  const [cost, min, max] = [median(costs), Math.min(...costs), Math.max(...costs)].map((value) => value.toFixed(1));
  console.log(
    `${op}: off ${median(off).toFixed(2)} µs, on ${median(on).toFixed(2)} µs; cost ${cost}% (rounds: ${min} to ${max})`,
  );
}
