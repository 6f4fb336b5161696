// The worker of ddq's TypeScript library; peers/driver.py describes the job. It runs inside a copy
// of clients/typescript, so it has no package of its own.
import { existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ddq";

const TOPIC = "bench";
const DUPLICATE_WAIT_MS = 300;

const job = JSON.parse(process.argv[2]);
const decoder = new TextDecoder();
/** A line for each delivery: the task's number, its due time, and the time of the call. */
const lines = [];

async function handle({ payload }) {
  const atMs = performance.timeOrigin + performance.now();
  const head = decoder.decode(payload.subarray(0, 23));
  lines.push(`${head.slice(0, 10)} ${head.slice(10)} ${atMs.toFixed(3)}\n`);
  if (job.handler_ms) await sleep(job.handler_ms);
}

const client = new Client({ address: job.address });
const stop = new AbortController();
const options = { concurrency: job.concurrency, signal: stop.signal };
if (job.prefetch) options.prefetch = true;
const worker = client.work(TOPIC, handle, options);
console.log(JSON.stringify({ ready: true }));

const before = process.cpuUsage();
const endMs = performance.now() + job.limit_s * 1_000;
while (lines.length < job.count && !existsSync(job.stop) && performance.now() < endMs) {
  await sleep(50);
}
const { user, system } = process.cpuUsage(before);
await sleep(DUPLICATE_WAIT_MS);
stop.abort();
await worker;
await client.close();
writeFileSync(job.out, lines.join(""));
console.log(JSON.stringify({ delivered: lines.length, cpu_s: (user + system) / 1e6 }));
