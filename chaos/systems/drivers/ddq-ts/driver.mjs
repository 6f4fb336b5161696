// The driver of ddq's TypeScript client. The build puts it into a copy of clients/typescript.
import dns from "node:dns";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { crc32 } from "node:zlib";
import { createClient } from "@connectrpc/connect";
import { Client, DeadLetter, OnConflict, RejectedError, Retry, Snooze, TaskState } from "ddq";
import { DelayQueueService } from "ddq/v1/delay_queue_service_pb";

const FEATURES = [
  "block", "close", "conflicts", "crash", "delay", "errors", "exit", "hang", "headers", "key-limit", "lease",
  "name-server", "past-delay", "prefetch", "report", "results", "second-signal", "tls",
];
const HOUR_MS = 3_600_000;

// dns.lookup asks the system's resolver, whose name servers only root can choose.
if (process.env.NAME_SERVER) {
  dns.setServers([process.env.NAME_SERVER]);
  dns.lookup = (name, options, done) =>
    dns.resolve4(name, (error, [address] = []) =>
      options.all ? done(error, [{ address, family: 4 }]) : done(error, address, 4),
    );
}

const topic = process.env.TOPIC || "application";
const client = new Client({ timeoutMs: 120_000 });

function emit(type, fields = {}) {
  console.log(JSON.stringify({ type, at_ms: Date.now(), ...fields }));
}

// Has a field with a credential, as the errors of HTTP libraries do.
function requestError(message, secret, options) {
  return Object.assign(new Error(message, options), { headers: { Authorization: secret } });
}

const ERRORS = {
  retry: ({ delay_ms = HOUR_MS }) => new Retry(delay_ms),
  snooze: ({ delay_ms = HOUR_MS }) => new Snooze(delay_ms),
  dead: () => new DeadLetter("hopeless"),
  panic: () => undefined,
  header: ({ header }, job) => new Error(job.task.headers[header]),
  fields: ({ secret }) =>
    requestError("the request failed", secret, { cause: requestError("the peer hung up", secret) }),
};

async function handle(job) {
  const { id } = job;
  emit("start", { id, crc: crc32(job.payload) });
  const orders = JSON.parse(job.text());
  const { failures = 0, sleep_ms = 0, mode, error, result, repeat = 1 } = orders;
  if (result !== undefined && job.attempt === 1) job.setResult(result.repeat(repeat));
  const signal = mode === "hang" ? undefined : job.signal;
  if (mode === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, sleep_ms);
  else if (await sleep(sleep_ms, false, { signal }).catch(() => true)) {
    // Return normally after a stop request: the library must not ack.
    return emit("end", { id, outcome: "stopped" });
  }
  if (mode === "crash") process.exit(70);
  const fails = job.attempt <= failures || error;
  emit("end", { id, outcome: fails ? "failed" : "ok" });
  if (error) throw ERRORS[error](orders, job);
  if (fails) throw new Error("planned failure");
}

async function list(...states) {
  const stub = createClient(DelayQueueService, client.transport);
  const ids = [];
  for (const state of states) {
    let pageToken = "";
    do {
      const page = await stub.listTasks({ topic, state, pageToken }, { timeoutMs: 30_000 });
      ids.push(...page.tasks.map(({ id }) => id));
      pageToken = page.nextPageToken;
    } while (pageToken);
  }
  return ids;
}

async function inspect() {
  try {
    const pending = await list(TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED);
    emit("inventory", { pending, exhausted: await list(TaskState.DEAD) });
  } catch (error) {
    emit("inventory", { error: String(error) });
  }
}

async function wait(id, { timeout_ms: timeoutMs, expected }) {
  const text = new TextDecoder().decode(await client.wait(topic, id, { timeoutMs }));
  if (text !== expected) throw new Error(`the result is ${text}`);
}

async function answer({ type: op, id, payload, key, delay_ms: delayMs, on_conflict, options }) {
  if (op === "inspect") return inspect();
  const { generate_id, headers, key_limit: keyLimit, call } = options ?? {};
  const task = { id: generate_id ? undefined : id, payload, delayMs, headers, key, keyLimit };
  task.onConflict = OnConflict[on_conflict];
  try {
    let enqueued;
    if (op === "cancel") await client.cancel(topic, id);
    else if (op === "call") await wait(id, options);
    else if (call === "batch") [{ result: enqueued }] = await client.enqueueBatch(topic, [task]);
    else enqueued = await client.enqueue(topic, task);
    emit("result", { op, id, outcome: "ok", created: call && enqueued.created });
  } catch (error) {
    const isDefinite = [RejectedError, TypeError, RangeError].some((kind) => error instanceof kind);
    // The cancel of a running task has an effect: no further attempt starts.
    const isLastRun = op === "cancel" && error.reason === "TASK_LEASED";
    const outcome = (isDefinite && !isLastRun) || op === "call" ? "failed" : "unknown";
    emit("result", { op, id, outcome, error: String(error) });
  }
}

const requests = createInterface({ input: process.stdin }).on("close", () => process.exit(0));
if (process.argv.at(-1) === "worker") {
  const concurrency = Number(process.env.SLOTS || 10);
  const graceMs = Number(process.env.GRACE_MS || 5_000);
  const leaseMs = Number(process.env.LEASE_MS) || undefined;
  const prefetch = process.env.PREFETCH === "1" || process.argv[2] === "prefetch" || undefined;
  const working = client.work(topic, handle, { concurrency, graceMs, leaseMs, prefetch });
  requests.on("line", () => client.close());
  emit("ready");
  await working;
  requests.close();
} else {
  requests.on("line", (line) => answer(JSON.parse(line)));
  emit("ready", { features: FEATURES });
}
