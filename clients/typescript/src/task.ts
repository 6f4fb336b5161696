import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import { isDate, isUint8Array } from "node:util/types";
import { create } from "@bufbuild/protobuf";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { jsonPayload } from "./json.js";
import { checkFields, checkRecord, checkText, TASK_FIELDS } from "./options.js";
import { BatchEnqueueItemSchema, OnConflict } from "./stubs/ddq/v1/delay_queue_service_pb.js";
import type { TaskSpec } from "./stubs/ddq/v1/task_pb.js";
import { duration } from "./time.js";

const KEY_LIMIT_MAX = 1_000;

/** When a task is due. Give at most one field; the default is now. */
export interface Schedule {
  delayMs?: number;
  dueTime?: Date;
}

/** Unset fields come from the topic. */
export interface RetryPolicy {
  maxAttempts?: number;
  initialBackoffMs?: number;
  maxBackoffMs?: number;
  multiplier?: number;
  jitter?: number;
}

export interface NewTask extends Schedule {
  /** Enqueueing the same id and content again adds nothing. Default: a random UUID. */
  id?: string;
  /** A string is sent as UTF-8. For other values, use {@link jsonPayload}. */
  payload?: string | Uint8Array;
  headers?: Record<string, string>;
  /** Names a group of tasks for `cancelByKey`. */
  key?: string;
  /**
   * How many tasks with this `key` may be leased at once; 1 to 1,000. It needs a topic with one
   * shard, and is no lock: a handler whose lease is lost may still run.
   */
  keyLimit?: number;
  /** How long after its due time the task may still start. */
  expireAfterMs?: number;
  retry?: RetryPolicy;
  onConflict?: OnConflict;
  /** How long `DEBOUNCE` (which requires it) or `DEBOUNCE_OR_FOLLOW` may defer the task in total. */
  debounceLimitMs?: number;
}

/**
 * Return a task that calls a Python task function. Enqueue it on the topic of the function's App.
 * The arguments go by name, and are encoded by {@link jsonPayload}. For a timedelta, give seconds.
 *
 * The attempts and the `expire_after` of the function's `@app.task` hold unless the call states its
 * own. Its other options, such as the backoff and `key_limit`, do not apply. Pass them in `options`:
 *
 * @example
 * functionCall("charge", { order_id: "7" }, { key: "order:7", keyLimit: 1 })
 */
export function functionCall(
  name: string,
  args: Record<string, unknown> = {},
  options: Omit<NewTask, "payload"> = {},
): NewTask {
  if (typeof name !== "string" || !name)
    throw new TypeError("name is no function's name; give a string");
  checkRecord("args", args ?? {}, "order_id: 7");
  checkFields("options", options ?? {}, TASK_FIELDS.replace("payload, ", ""));
  return { ...options, payload: jsonPayload({ function: name, arguments: args ?? {} }) };
}

export function scheduleOf({ delayMs, dueTime }: Schedule): TaskSpec["schedule"] {
  const delay = duration("delayMs", delayMs);
  if (dueTime === undefined) return delay ? { case: "delay", value: delay } : { case: undefined };
  if (delay) throw new TypeError("delayMs and dueTime are both given; leave one out");
  if (!isDate(dueTime) || Number.isNaN(dueTime.getTime())) {
    throw new TypeError(`dueTime is ${dueTime}; give a valid Date`);
  }
  return { case: "dueTime", value: timestampFromDate(dueTime) };
}

export function itemOf(task: NewTask) {
  checkFields("task", task, TASK_FIELDS);
  const { id, payload = "", headers, delayMs, dueTime, key, expireAfterMs } = task;
  const { retry, onConflict, debounceLimitMs } = task;
  checkText("key", key);
  if (onConflict != null && !(onConflict in OnConflict && /^\d$/.test(`${onConflict}`))) {
    throw new TypeError(`onConflict is ${onConflict}; give a member of OnConflict`);
  }
  if (typeof payload !== "string" && !isUint8Array(payload)) {
    throw new TypeError(
      "payload is no string or Uint8Array; encode it with jsonPayload() or JSON.stringify()",
    );
  }
  if (id !== undefined && (typeof id !== "string" || !id)) {
    throw new TypeError(
      `id is ${id === "" ? '""' : inspect(id)}; give a string that is not empty, or no id`,
    );
  }
  return create(BatchEnqueueItemSchema, {
    task: {
      id: id ?? randomUUID(),
      // A copy, so that a retry sends the same bytes even if the caller reuses its buffer.
      payload: Buffer.from(payload),
      headers: headersOf(headers || {}),
      schedule: scheduleOf({ delayMs, dueTime }),
      key,
      keyLimit: keyLimitOf(task),
      expireAfter: duration("expireAfterMs", expireAfterMs),
      retryPolicy: retry && policyOf(retry),
    },
    onConflict,
    debounceLimit: duration("debounceLimitMs", debounceLimitMs),
  });
}

function keyLimitOf({ key, keyLimit }: NewTask): number | undefined {
  if (keyLimit === undefined) return undefined;
  if (!Number.isInteger(keyLimit) || keyLimit < 1 || keyLimit > KEY_LIMIT_MAX) {
    throw new RangeError(
      `keyLimit is ${inspect(keyLimit)}; give a whole number from 1 to ${KEY_LIMIT_MAX}, or no keyLimit`,
    );
  }
  if ((key ?? "") === "") {
    throw new TypeError("keyLimit needs a key; set key to name the tasks that share the limit");
  }
  return keyLimit;
}

function headersOf(headers: Record<string, string>): Record<string, string> {
  checkRecord("headers", headers, 'tenant: "7"');
  const given = Object.entries(headers).filter(([, value]) => value !== undefined);
  for (const [name, value] of given) checkText(`the header ${name}`, value);
  return Object.fromEntries(given);
}

function policyOf(retry: RetryPolicy) {
  checkFields("retry", retry, "maxAttempts, initialBackoffMs, maxBackoffMs, multiplier, jitter");
  const { maxAttempts, initialBackoffMs, maxBackoffMs, multiplier, jitter } = retry;
  const initialBackoff = duration("initialBackoffMs", initialBackoffMs);
  const maxBackoff = duration("maxBackoffMs", maxBackoffMs);
  return { maxAttempts, initialBackoff, maxBackoff, multiplier, jitter };
}
