import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import {
  Client,
  Code,
  type DdqError,
  functionCall,
  type NewTask,
  OnConflict,
} from "../src/index.js";
import type { BatchEnqueueRequest } from "../src/stubs/ddq/v1/delay_queue_service_pb.js";
import { accept, folder, itemStatus, rejection, serve, until } from "./fake.js";

test("a request whose connection broke is sent again unchanged", async (t) => {
  const requests: BatchEnqueueRequest[] = [];
  const { client, disconnect } = await serve(t, {
    batchEnqueue(request) {
      if (requests.push(request) === 1) disconnect();
      return accept(request);
    },
  });
  const options = { delayMs: 1_500, onConflict: OnConflict.DEBOUNCE };
  const { id } = await client.enqueue("jobs", functionCall("greet", { name: "Zoë" }, options));
  assert.deepEqual(requests, [requests[0], requests[0]]);
  const { task } = requests[0].items[0];
  assert.ok(id && id === task?.id && requests[0].requestId);
  assert.equal(`${Buffer.from(task.payload)}`, '{"function":"greet","arguments":{"name":"Zoë"}}');
  assert.deepEqual([task.schedule.value?.seconds, task.schedule.value?.nanos], [1n, 5e8]);
});

for (const [first, code, reason, name] of [
  ["STORE_UNREACHABLE", Code.AlreadyExists, "TASK_ID_CONFLICT", "RejectedError"],
  ["WRITE_OUTCOME_UNKNOWN", Code.AlreadyExists, "TASK_ID_CONFLICT", "OutcomeUnknownError"],
  ["WRITE_OUTCOME_UNKNOWN", Code.InvalidArgument, "INVALID_ARGUMENT", "RejectedError"],
] as const) {
  test(`${reason} after ${first} throws ${name}`, async (t) => {
    const errors = [rejection(Code.Unavailable, first), rejection(code, reason)];
    const { client } = await serve(t, { batchEnqueue: () => Promise.reject(errors.shift()) });
    await assert.rejects(client.enqueue("jobs", { id: "a" }), { name, reason, code, taskId: "a" });
  });
}

test("a request that was never sent is rejected, and one without a reply is unknown", async (t) => {
  let arrived = false;
  const { client, server, disconnect } = await serve(t, {
    async cancel(_, { signal }) {
      arrived = true;
      await once(signal, "abort");
      return {};
    },
  });
  const giveUp = new AbortController();
  const silent = client.cancel("jobs", "a", { signal: giveUp.signal });
  await until(() => arrived);
  giveUp.abort();
  await assert.rejects(silent, { name: "OutcomeUnknownError" });
  const address = `127.0.0.1:${(server.address() as { port: number }).port}`;
  disconnect();
  await new Promise((resolve) => server.close(resolve));
  const unsent = new Client({ address, timeoutMs: 100, logger: { warn() {} } }).cancel("jobs", "a");
  await assert.rejects(unsent, { name: "RejectedError", reason: "NOT_CONNECTED" });
});

test("a batch is split, and only its retryable items are sent again", async (t) => {
  const sizes: number[] = [];
  const { client } = await serve(t, {
    batchEnqueue(request) {
      const { results } = accept(request);
      if (sizes.push(request.items.length) > 1) return { results };
      const full = itemStatus(Code.ResourceExhausted, "TOPIC_FULL");
      const taken = itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT");
      return { results: [taken, full, ...results.slice(2)] };
    },
  });
  const tasks: NewTask[] = Array.from({ length: 1_002 }, (_, at) => ({ id: `${at}` }));
  const results = await client.enqueueBatch("jobs", [...tasks, { payload: "x".repeat(5e6) }]);
  assert.deepEqual(sizes, [1_000, 1, 2]);
  assert.deepEqual(
    results.map(({ result, error }) => error?.reason ?? result?.id),
    ["TASK_ID_CONFLICT", ...tasks.slice(1).map(({ id }) => id), "PAYLOAD_TOO_LARGE"],
  );
});

test("an option that the server ignores is reported", async (t) => {
  const { client } = await serve(t, {
    batchEnqueue: (request) => ({ ...accept(request), knownOptions: ["key"] }),
  });
  await client.enqueue("jobs", { key: "k" });
  const ignored = { name: "OptionIgnoredError", message: /without its expire_after/ };
  await assert.rejects(client.enqueue("jobs", { key: "k", expireAfterMs: 1 }), ignored);
});

test("cancelByKey continues one request, and a failure halfway is unknown", async (t) => {
  const ids: string[] = [];
  const { client } = await serve(t, {
    cancelByKey({ requestId }) {
      if (ids.push(requestId) === 4) throw rejection(Code.NotFound, "TOPIC_NOT_FOUND");
      return { cancelled: BigInt(ids.length), done: ids.length === 2 };
    },
  });
  assert.deepEqual(await client.cancelByKey("jobs", "k"), { cancelled: 2, running: 0 });
  await assert.rejects(client.cancelByKey("jobs", "k"), { name: "OutcomeUnknownError" });
  assert.deepEqual(ids, [ids[0], ids[0], ids[2], ids[2]]);
});

test("reschedule sends the due time, and get asks for the payload", async (t) => {
  const { client } = await serve(t, {
    reschedule: ({ schedule, requestId }) => ({
      revision: requestId ? schedule.value?.seconds : 0n,
    }),
    getTask: ({ id, view }) => ({ task: { id, attempt: view } }),
  });
  assert.equal((await client.reschedule("jobs", "a", { dueTime: new Date(7_000) })).revision, 7n);
  assert.equal((await client.get("jobs", "a")).attempt, 2);
});

test("the token file is read again, and survives being empty", async (t) => {
  const tokenFile = join(folder(t), "token");
  writeFileSync(tokenFile, "\ufeffold\r\n");
  const seen: unknown[] = [];
  const { client } = await serve(
    t,
    {
      getTask(_, { requestHeader }) {
        if (seen.push(requestHeader.get("authorization")) > 1) return {};
        writeFileSync(tokenFile, "new\n");
        throw rejection(Code.Unauthenticated, "UNAUTHENTICATED");
      },
    },
    { tokenFile },
  );
  await client.get("jobs", "a");
  writeFileSync(tokenFile, "");
  await client.get("jobs", "a");
  assert.deepEqual(seen, ["Bearer old", "Bearer new", "Bearer new"]);
});

test("a file that is no UTF-8 text, or too large, is named", (t) => {
  const path = join(folder(t), "secret");
  for (const [option, data, message] of [
    ["tokenFile", Buffer.from("\ufefftoken", "utf16le"), /secret .* not UTF-8/],
    ["tlsCa", Buffer.from("text", "utf16le"), /secret .* not UTF-8/],
    ["tokenFile", "a".repeat(64 * 1_024 + 1), /secret .* larger than 64 KiB/],
    ["tlsCert", "a".repeat(4_096 * 1_024 + 1), /secret .* larger than 4096 KiB/],
  ] as const) {
    writeFileSync(path, data);
    assert.throws(() => new Client({ [option]: path }), message);
  }
  writeFileSync(path, "a".repeat(64 * 1_024));
  new Client({ tokenFile: path }).close();
});

test("bad input is named before anything is sent", async (t) => {
  const { client } = await serve(t, {});
  for (const [task, message] of [
    [{ delay: 5 }, /unknown field "delay".*delayMs/],
    [{ delayMs: Number.NaN }, /delayMs is NaN/],
    [{ delayMs: 1, dueTime: new Date() }, /both/],
    [{ payload: {} }, /JSON.stringify/],
    [{ id: "" }, /id is ""/],
    [{ retry: { attempts: 1 } }, /maxAttempts/],
  ] as const) {
    await assert.rejects(client.enqueue("jobs", task as NewTask), message);
  }
  assert.throws(() => new Client({ address: "http://localhost:1" }), /host:port/);
  assert.throws(() => new Client({ tlsCa: "package.json" }), /PEM/);
  assert.throws(() => new Client({ address: "ddq.invalid:1", token: "t" }), /plainToken/);
  new Client({ address: "ddq.invalid:1", token: "t", plainToken: true }).close();
});

class Context {
  signal = new AbortController().signal;
  user = "ada";
  id = 7;
}

test("misplaced options and wrong types are rejected", async (t) => {
  const { client } = await serve(t, {});
  const calls: [(wrong: never) => unknown, unknown, RegExp][] = [
    [(x) => client.enqueue("jobs", {}, x), { delayMs: 1, timeoutMs: 1 }, /set it in the task/],
    [(x) => client.enqueueBatch("jobs", [{}], x), { delay: 1 }, /option "delay".*delayMs/],
    [(x) => client.enqueue("jobs", {}, x), { id: "a" }, /set it in the task/],
    [
      (x) => client.enqueue("jobs", {}, x),
      { delayMs: 1, signal: undefined, user: 1 },
      /set it in the task/,
    ],
    [(x) => client.enqueue("jobs", { delayMs: 1 }, x), { delayMs: 1, attempts: 1 }, /"attempts"/],
    [(x) => client.reschedule("jobs", "a", {}, x), { delay: 1 }, /option "delay"/],
    [(x) => client.cancel("jobs", "a", x), { force: true }, /option "force"/],
    [(x) => client.enqueueBatch("jobs", [{}, { delayMs: 5 }], x), { delayMs: 9 }, /"delayMs"/],
    [(x) => client.enqueue("jobs", { delayMs: 0 }, x), { delayMs: 9 }, /"delayMs"/],
    [(x) => client.enqueue("jobs", {}, x), { delay_ms: 9 }, /"delay_ms"/],
    [(x) => client.enqueue("jobs", {}, x), { delaySeconds: 9 }, /"delaySeconds"/],
    [(x) => client.enqueue("jobs", {}, x), { key: "k", signal: AbortSignal.abort() }, /"key"/],
    [(x) => client.enqueue("jobs", {}, x), { jobId: "a", removeOnComplete: true }, /"jobId"/],
    [(x) => client.enqueue("jobs", {}, x), { taskId: "a" }, /option "taskId"/],
    [(x) => client.enqueue("jobs", {}, x), { id: "a", user: "ada" }, /"id"/],
    [(x) => client.enqueue("jobs", { id: "a" }, x), { id: "b" }, /"id"/],
    [(x) => client.enqueue("jobs", {}, x), { token: "t" }, /option "token"/],
    [(x) => client.enqueue("jobs", x), { key: 2 ** 60 }, /key is a number beyond/],
    [(x) => client.wait("jobs", "a", x), { timeoutMs: 1, poll: 1 }, /option "poll"/],
    [(x) => functionCall("f", {}, x), { payload: "" }, /field "payload"/],
    [(x) => new Client(x), { signal: AbortSignal.abort() }, /field "signal"/],
    [
      (x) => client.enqueue("jobs", {}, x),
      Object.assign(new Context(), { delayMs: 1 }),
      /"delayMs"/,
    ],
    [(x) => client.enqueue("jobs", {}, x), 5_000, /options has the type Number/],
    [(x) => client.enqueue("jobs", {}, x), AbortSignal.abort(), /type AbortSignal/],
    [(x) => client.enqueue("jobs", x), 7, /task has the type Number/],
    [(x) => client.enqueue("jobs", x), { retry: 3 }, /retry has the type Number/],
    [(x) => client.enqueue("jobs", x), { headers: new Map() }, /headers has the type Map/],
    [(x) => client.enqueue("jobs", x), { headers: { a: {} } }, /header a is an object/],
    [(x) => client.enqueue("jobs", x), { onConflict: "DEBOUNCE" }, /member of OnConflict/],
    [(x) => client.reschedule("jobs", "a", x), 7_200_000, /schedule has the type Number/],
    [(x) => client.reschedule("jobs", "a", x), new Date(), /schedule has the type Date/],
    [
      (x) => client.reschedule("jobs", "a", {}, x),
      { delayMs: 1 },
      /set it in the task or schedule/,
    ],
    [(x) => client.cancel("jobs", "a", x), { revoke: true, timeoutMs: 1 }, /option "revoke"/],
    [(x) => client.cancel("jobs", "a", x), { revokeLease: "false" }, /true or false/],
    [(x) => client.cancelByKey("jobs", x), { key: "k" }, /key is an object/],
    [(x) => client.get("jobs", "a", x), { signal: new AbortController() }, /no AbortSignal/],
    [(x) => new Client(x), "127.0.0.1:1", /options has the type String/],
    [(x) => new Client(x), { host: "127.0.0.1", port: 1 }, /field "host"/],
    [(x) => new Client(x), { adress: "127.0.0.1:1", tls: true }, /field "adress"/],
    [(x) => new Client(x), { timeout: 1, tls: true }, /field "timeout"/],
  ];
  for (const [call, wrong, message] of calls)
    await assert.rejects(async () => call(wrong as never), message);
});

test("a wrapper may forward its options, a job or a request", async (t) => {
  const methods = { batchEnqueue: accept, reschedule: () => ({}), cancel: () => ({}) };
  const { client, warnings } = await serve(t, methods);
  const { signal } = new AbortController();
  const calls: [NewTask, unknown][] = [
    [{ delayMs: 5 }, { delayMs: 5, timeoutMs: 60_000, signal }],
    [
      { id: "a", retry: { maxAttempts: 2 } },
      { id: "a", retry: { maxAttempts: 2 } },
    ],
    [{}, { delayMs: undefined, signal: false, revokeLease: true }],
    [{}, { id: "a", attempt: 1, task: {}, signal }],
    [{}, new Request("http://localhost", { signal })],
    [{}, new Context()],
    [{}, false],
  ];
  for (const [task, options] of calls) {
    await client.enqueue("jobs", task, options as never);
    await client.enqueueBatch("jobs", [task], options as never);
  }
  await client.reschedule("jobs", "a", { delayMs: 5 }, { delayMs: 5 } as never);
  await client.reschedule("jobs", "a", false as never, false as never);
  await client.cancel("jobs", "a", false as never);
  new Client(false as never).close();
  assert.deepEqual(warnings, []);
});

test("an error gives grpc-js neither a status nor trailers to pass on", async (t) => {
  const results = [itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT", { state: "READY" })];
  const { client } = await serve(t, { batchEnqueue: () => ({ results }) });
  const error = await client.enqueue("jobs", {}).catch((each) => each);
  assert.deepEqual([error.code, error.metadata], ["AlreadyExists", { state: "READY" }]);
  assert.equal(error.metadata.clone(), undefined);
});

test("a batch of which nothing was enqueued throws, with an unknown outcome first", async (t) => {
  const results = [
    itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT"),
    itemStatus(Code.Internal, "INTERNAL"),
  ];
  const { client } = await serve(t, { batchEnqueue: () => ({ results }) });
  assert.deepEqual(await client.enqueueBatch("jobs", []), []);
  await assert.rejects(
    client.enqueueBatch("jobs", [{ id: "a" }, { id: "b" }]),
    (error: DdqError) => {
      assert.deepEqual(
        error.results?.map(({ id }) => id),
        ["a", "b"],
      );
      return JSON.parse(JSON.stringify(error)).name === "OutcomeUnknownError";
    },
  );
});

test("one timeout limits all requests of a batch", async (t) => {
  let count = 0;
  const { client } = await serve(t, { batchEnqueue: () => new Promise(() => count++) });
  const tasks = Array.from({ length: 3_000 }, () => ({}));
  await assert.rejects(
    client.enqueueBatch("jobs", tasks, { timeoutMs: 500 }),
    ({ results }: DdqError) => results?.at(-1)?.error.reason === "NOT_CONNECTED",
  );
  assert.ok(count < 3);
});

test("the reason of a signal that ends a call is the cause of its error", async (t) => {
  const giveUp = new AbortController();
  const cause = new Error("the user left");
  const batchEnqueue = () => Promise.reject(rejection(Code.Unavailable, "STORE_UNREACHABLE"));
  const { client } = await serve(
    t,
    { batchEnqueue },
    { logger: { warn: () => giveUp.abort(cause) } },
  );
  const { signal } = giveUp;
  await assert.rejects(client.enqueue("jobs", {}, { signal }), {
    reason: "STORE_UNREACHABLE",
    cause,
  });
  await assert.rejects(client.enqueue("jobs", {}, { signal }), { reason: "NOT_CONNECTED", cause });
});

test("a burst of enqueues shares requests, and each call gets its own result", async (t) => {
  const sizes: number[] = [];
  const { client } = await serve(t, {
    batchEnqueue(request) {
      sizes.push(request.items.length);
      const taken = itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT");
      return {
        results: accept(request).results.map((each) => (each.result.id === "50" ? taken : each)),
      };
    },
  });
  const ids = [...Array.from({ length: 136 }, (_, at) => `${at}`), "135"];
  const calls = ids.map((id) =>
    client.enqueue("jobs", { id }).then(
      ({ id }) => id,
      ({ reason }) => reason,
    ),
  );
  assert.deepEqual(
    await Promise.all(calls),
    ids.map((id) => (id === "50" ? "TASK_ID_CONFLICT" : id)),
  );
  assert.deepEqual(
    sizes.sort((a, b) => a - b),
    [...Array(17).fill(1), 20, 100],
  );
});
