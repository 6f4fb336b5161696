import { randomUUID } from "node:crypto";
import { create, toBinary } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { nextTurn, performance } from "./clock.js";
import type { Connection } from "./connection.js";
import { Context } from "./context.js";
import {
  Code,
  DdqError,
  hasSameContent,
  OptionIgnoredError,
  OutcomeUnknownError,
  outcomes,
  RejectedError,
} from "./errors.js";
import { withToJson } from "./json.js";
import type { CallOptions } from "./options.js";
import * as api from "./stubs/ddq/v1/delay_queue_service_pb.js";
import { TaskState } from "./stubs/ddq/v1/task_pb.js";
import { checkMs } from "./time.js";

export type BatchResult =
  | { id: string; result: api.EnqueueResult; error?: undefined }
  | { id: string; result?: undefined; error: DdqError };

const BATCH_MAX_COUNT = 1_000;
// Below the default request limit of common proxies.
const BATCH_MAX_BYTES = 1_000_000;
const REQUEST_MAX_BYTES = 4 * 1024 * 1024;
/** Beyond this many enqueues in one turn of the event loop, small ones share requests. */
const ALONE_MAX_COUNT = 16;
const SHARED_MAX_BYTES = 10_000;
const SHARED_MAX_COUNT = BATCH_MAX_BYTES / SHARED_MAX_BYTES;
/** For shared requests, which belong to no caller. Even the client may be made by one caller. */
const NEUTRAL = new Context();

interface Group {
  items: api.BatchEnqueueItem[];
  results: Promise<BatchResult[]>;
}

/** Puts enqueues into requests that a server accepts. */
export class Producer {
  #turnCount = 0;
  /** The requests that still take items, by timeout and topic. */
  readonly #groups = new Map<string, Group>();

  constructor(private readonly connection: Connection) {}

  async sendOne(
    topic: string,
    item: api.BatchEnqueueItem,
    options: CallOptions,
  ): Promise<BatchResult> {
    if (!this.#turnCount++) {
      void nextTurn().then(() => {
        this.#turnCount = 0;
        this.#groups.clear();
      });
    }
    const isBurst = this.#turnCount > ALONE_MAX_COUNT;
    if (!isBurst || options.signal || mayReplace(item) || sizeOf(item) > SHARED_MAX_BYTES) {
      return (await this.send(topic, [item], options))[0];
    }
    const name = `${options.timeoutMs} ${topic}`;
    let group = this.#groups.get(name);
    // A batch may not have an id twice.
    const isTwin = ({ task }: api.BatchEnqueueItem) => task?.id === item.task?.id;
    if (!group || group.items.length === SHARED_MAX_COUNT || group.items.some(isTwin)) {
      const items: api.BatchEnqueueItem[] = [];
      const results = NEUTRAL.run(() => nextTurn().then(() => this.send(topic, items, options)));
      group = { items, results };
      this.#groups.set(name, group);
    }
    const at = group.items.push(item) - 1;
    return (await group.results)[at];
  }

  /** Return a result for each item. One timeout covers all the requests. */
  async send(
    topic: string,
    all: api.BatchEnqueueItem[],
    { timeoutMs = this.connection.timeoutMs, signal }: CallOptions,
  ): Promise<BatchResult[]> {
    // A caller that computes the time it has left may pass less than 0.
    const deadline = performance.now() + checkMs("timeoutMs", Math.max(timeoutMs, 0));
    const results: BatchResult[] = [];
    for (const { items, bytes } of split(all)) {
      const what = `Enqueue ${topic}${all.length === 1 ? `/${items[0].task?.id}` : ""}`;
      const replaces = items.some(mayReplace);
      const requestId = replaces ? randomUUID() : "";
      const send = async (items: api.BatchEnqueueItem[], each: CallOptions) => {
        const reply = await this.connection.stub.batchEnqueue({ topic, items, requestId }, each);
        return outcomes(reply.results.map((item) => ({ ...item, known: reply.knownOptions })));
      };
      const options = {
        timeoutMs: Math.max(deadline - performance.now(), 0),
        signal,
        bytes,
      };
      const replies =
        bytes > REQUEST_MAX_BYTES
          ? [tooLarge(what, bytes)]
          : await this.connection.batch(what, items, send, options);
      for (const [at, reply] of replies.entries()) {
        const id = items[at].task?.id as string;
        // An earlier attempt may have created the task, which has been cancelled or died since.
        if (reply instanceof OutcomeUnknownError && hasSameContent(reply)) {
          results.push({ id, result: withToJson(existingTask(id, reply.metadata)) });
          continue;
        }
        const error = reply instanceof DdqError ? reply : ignoredOption(items[at], reply.known);
        if (error) results.push({ id, error: Object.assign(error, { taskId: id }) });
        else
          results.push({
            id,
            result: withToJson((reply as api.BatchEnqueueResult).result as api.EnqueueResult),
          });
      }
    }
    return results;
  }
}

function existingTask(id: string, metadata: Record<string, string>): api.EnqueueResult {
  return create(api.EnqueueResultSchema, {
    id,
    state: TaskState[metadata.state as keyof typeof TaskState],
    revision: BigInt(metadata.revision),
    incarnation: BigInt(metadata.incarnation),
    dueTime: timestampFromMs(Number(metadata.due_ms)),
  });
}

function mayReplace({ onConflict }: api.BatchEnqueueItem): boolean {
  return onConflict > api.OnConflict.RETURN_EXISTING;
}

function sizeOf(item: api.BatchEnqueueItem): number {
  return toBinary(api.BatchEnqueueItemSchema, item).length;
}

/** Group items into requests. Encoding them here reports a wrong type before anything is sent. */
function split(all: api.BatchEnqueueItem[]) {
  const batches: { items: api.BatchEnqueueItem[]; bytes: number }[] = [];
  for (const item of all) {
    const bytes = sizeOf(item);
    const last = batches.at(-1);
    if (last && last.items.length < BATCH_MAX_COUNT && last.bytes + bytes <= BATCH_MAX_BYTES) {
      last.items.push(item);
      last.bytes += bytes;
    } else batches.push({ items: [item], bytes });
  }
  return batches;
}

function tooLarge(what: string, bytes: number): DdqError {
  const message = `the task has ${bytes} bytes; a payload may have 1 MiB`;
  const failure = { code: Code.InvalidArgument, reason: "PAYLOAD_TOO_LARGE", message };
  return new RejectedError(`${what} failed`, failure);
}

function ignoredOption({ task }: api.BatchEnqueueItem, known: string[]): DdqError | undefined {
  const sent = Object.entries({
    key: task?.key,
    key_limit: task?.keyLimit,
    expire_after: task?.expireAfter,
  });
  const ignored = sent.filter(([name, value]) => value !== undefined && !known.includes(name));
  if (!ignored.length) return undefined;
  const names = ignored.map(([name]) => name).join(" and ");
  return new OptionIgnoredError(`${task?.id} is enqueued without its ${names}`, {
    code: Code.Unknown,
    reason: "OPTION_IGNORED",
    message: "upgrade the servers, and cancel the task if it must not run like that",
  });
}
