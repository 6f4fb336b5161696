import assert from "node:assert/strict";
import dns from "node:dns";
import type { Http2ServerRequest, Http2ServerResponse } from "node:http2";
import { type TestContext, test } from "node:test";
import { Connection } from "../src/connection.js";
import { Client, Code } from "../src/index.js";
import { accept, itemStatus, type Methods, rejection, serve, until } from "./fake.js";

const SERVING = 1;
const NOT_SERVING = 2;

/** Start a server whose enqueues fail while it has a `reason`. It may lack a health service. */
async function member(t: TestContext, reason = "", health = 0, methods: Methods = {}) {
  const state = { reason, requestCount: 0 };
  const served = await serve(t, {
    batchEnqueue(request) {
      state.requestCount++;
      if (state.reason) throw rejection(Code.Unavailable, state.reason);
      return accept(request);
    },
    ...methods,
  });
  const [adapter] = served.server.listeners("request");
  served.server.removeAllListeners("request");
  served.server.on("request", (request: Http2ServerRequest, response: Http2ServerResponse) => {
    if (!health || !request.url.includes("Health")) return void adapter(request, response);
    response.writeHead(200, { "content-type": "application/grpc" });
    response.addTrailers({ "grpc-status": "0" });
    response.end(Buffer.from([0, 0, 0, 0, 2, 8, health]));
  });
  return Object.assign(state, served);
}

function open(t: TestContext, servers: { address: string }[] | string): Client {
  const address = typeof servers === "string" ? servers : `ipv4:${servers.map((s) => s.address)}`;
  const client = new Client({ address, timeoutMs: 30_000, logger: { warn() {} } });
  t.after(() => client.close());
  return client;
}

for (const reason of ["STORE_UNREACHABLE", "WRITE_OUTCOME_UNKNOWN", "NOT_ENOUGH_REPLICAS"]) {
  test(`a call reaches the only server without ${reason}`, async (t) => {
    const [first, dead] = [await member(t, reason), await member(t)];
    // A server's health status can be out of date.
    const outdated = await member(t, reason, SERVING);
    const unready = await member(t, reason, NOT_SERVING);
    const servers = [first, outdated, unready, dead, await member(t, "", SERVING)];
    dead.server.close();
    assert.ok((await open(t, servers).enqueue("jobs", {})).created);
    assert.equal(unready.requestCount, 0);
  });
}

test("the items of a batch move the client", async (t) => {
  const batchEnqueue = () => ({ results: [itemStatus(Code.Unavailable, "STORE_UNREACHABLE")] });
  const client = open(t, [await member(t, "", 0, { batchEnqueue }), await member(t)]);
  assert.ok((await client.enqueue("jobs", {})).created);
});

test("a client returns to a recovered server", async (t) => {
  const [first, second] = [await member(t, "STORE_UNREACHABLE"), await member(t)];
  const client = open(t, [first, second]);
  await client.enqueue("jobs", {});
  [first.reason, second.reason] = [second.reason, first.reason];
  assert.ok((await client.enqueue("jobs", {})).created);
});

test("a new connection begins with the server that the client has moved to", async (t) => {
  const [first, second] = [await member(t, "STORE_UNREACHABLE"), await member(t)];
  const client = open(t, [first, second]);
  await client.enqueue("jobs", {});
  const { requestCount } = first;
  second.disconnect();
  await client.enqueue("jobs", {});
  assert.equal(first.requestCount, requestCount);
});

test("a call in flight finishes on the old server", async (t) => {
  let finish: ((reply: object) => void) | undefined;
  const cancel = () => new Promise<object>((resolve) => (finish = resolve));
  const first = await member(t, "STORE_UNREACHABLE", 0, { cancel });
  const client = open(t, [first, await member(t)]);
  const cancelled = client.cancel("jobs", "a");
  await until(() => finish);
  await client.enqueue("jobs", {});
  finish?.({ result: {} });
  await cancelled;
  await until(() => first.sessions[0].destroyed);
});

test("a slow heartbeat's new connection leads to another server", async (t) => {
  const [first, second] = [await member(t), await member(t)];
  const connection = new Connection({ address: `ipv4:${first.address},${second.address}` });
  t.after(() => connection.close());
  await connection.stub.batchEnqueue({});
  await connection.reconnect();
  // On a busy machine, the move may finish after `reconnect` has returned.
  await until(() => {
    if (second.sessions.length) connection.stub.batchEnqueue({}).catch(() => {});
    return second.requestCount;
  });
});

test("a single address and other errors keep the connection", async (t) => {
  const other = await member(t);
  for (const reason of ["STORE_UNREACHABLE", "ROLLBACK_DETECTED", "CLOCK_UNSAFE"]) {
    const first = await member(t, reason);
    const client = open(t, reason === "STORE_UNREACHABLE" ? [first] : [first, other]);
    const enqueued = client.enqueue("jobs", {});
    await until(() => first.requestCount >= 3 || other.requestCount);
    first.reason = "";
    await enqueued;
    assert.deepEqual([first.sessions.length, other.requestCount], [1, 0]);
  }
});

test("a client moves among the addresses of a name", async (t) => {
  const [first, second] = [await member(t, "STORE_UNREACHABLE"), await member(t)];
  const port = Number(first.address.split(":")[1]);
  second.server.close();
  await new Promise<void>((resolve) => second.server.listen(port, "127.0.0.2", resolve));
  const all = [{ address: "127.0.0.1" }, { address: "127.0.0.2" }];
  t.mock.method(dns, "lookup", (_: string, __: object, done: (e: null, all: object) => void) =>
    done(null, all),
  );
  assert.ok((await open(t, `queue.test:${port}`).enqueue("jobs", {})).created);
});
