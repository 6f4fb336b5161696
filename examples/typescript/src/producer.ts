// Enqueue one task, due in a second.
import { Client, DdqError } from "ddq";

const [topic, id, payload] = process.argv.slice(2);
if (!id || payload === undefined) throw new Error("usage: producer TOPIC ID PAYLOAD");

try {
  const client = new Client();
  const { created } = await client.enqueue(topic, { id, payload, delayMs: 1_000 });
  console.log(`enqueued ${id}, created: ${created}`);
} catch (error) {
  if (!(error instanceof DdqError)) throw error;
  console.error(`not confirmed: ${error.message}`);
  process.exitCode = 1;
}
