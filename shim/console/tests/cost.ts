// Compares the servers' CPU time per operation with and without --enable-console. Each round starts a fresh cluster of
// each kind, and loads them in alternating order. MEMBERS sets their size.

import { DETCD, median, run, startCluster } from "./harness";

const [rounds = 7, seconds = 5] = process.argv.slice(2).map(Number);

async function measure(op: string, hasConsole: boolean): Promise<number> {
  const members = await startCluster(Number(process.env.MEMBERS ?? 1), [`--enable-console=${hasConsole}`]);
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
    for (const side of round % 2 ? [on, off] : [off, on]) side.push(await measure(op, side === on));
  }
  const costs = on.map((time, round) => 100 * (time / off[round] - 1));
  const [cost, min, max] = [median(costs), Math.min(...costs), Math.max(...costs)].map((value) => value.toFixed(1));
  console.log(
    `${op}: off ${median(off).toFixed(2)} µs, on ${median(on).toFixed(2)} µs; cost ${cost}% (rounds: ${min} to ${max})`,
  );
}
