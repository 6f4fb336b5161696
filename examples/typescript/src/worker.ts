// Run the tasks of a topic until SIGINT or SIGTERM.
import { setTimeout as sleep } from "node:timers/promises";
import { Client, DdqError, type Job } from "ddq";

/** Your code, which should stop when job.signal aborts. This one sleeps for PAYLOAD seconds. */
async function handle(job: Job): Promise<void> {
  console.log(`started ${job.id}`);
  const seconds = Number(job.text());
  if (Number.isNaN(seconds)) throw new Error("the payload is not a number");
  await sleep(seconds * 1_000, null, { signal: job.signal });
}

const topics = process.argv.slice(2);
if (topics.length !== 1) throw new Error("usage: worker TOPIC");

try {
  const client = new Client();
  await client.work(topics[0], handle, { graceMs: 10_000 });
} catch (error) {
  if (!(error instanceof DdqError)) throw error;
  console.error(error.message);
  process.exitCode = 1;
}
