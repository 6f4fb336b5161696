// Checks for plain JavaScript, where a misspelled or misplaced delay would run a task at once.

import { isDeepStrictEqual } from "node:util";

export interface CallOptions {
  /** Replaces the client's `timeoutMs`. */
  timeoutMs?: number;
  /** Gives up the call. A request that was sent then has an unknown outcome. */
  signal?: AbortSignal;
}

export const TASK_FIELDS =
  "id, payload, headers, delayMs, dueTime, key, keyLimit, expireAfterMs, retry, onConflict, debounceLimitMs";
export const CLIENT_OPTIONS =
  "address, tls, tlsCa, tlsCert, tlsKey, token, tokenFile, plainToken, timeoutMs, logger";
export const WORKER_OPTIONS = "concurrency, leaseMs, maxRunMs, graceMs, signal, prefetch, name";
const CALL_OPTIONS = "timeoutMs, signal";
const CANCEL_OPTIONS = `${CALL_OPTIONS}, revokeLease`;
/** A job or a request has these fields too, and they say nothing of a new task. */
const OF_CONTEXT = ["id", "payload", "headers", "key"];

const NO_RECORD = /^(\w*Array|ArrayBuffer|Date|Map|Set|Promise|Headers|URL|AbortSignal)$/;

/** Throw unless the value is an object that keeps its data in fields. */
export function checkRecord(name: string, value: unknown, shape: string): void {
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  const type = value instanceof AbortSignal ? "AbortSignal" : tag;
  if (typeof value === "object" && value && !NO_RECORD.test(type)) return;
  throw new TypeError(`${name} has the type ${type}; give an object such as { ${shape} }`);
}

/** Throw unless the value is an object with only the known fields. */
export function checkFields(name: string, value: object, known: string): void {
  // The result of `condition && { ... }`, which has no fields.
  if ([false, 0, ""].includes(value as never)) return;
  checkRecord(name, value, known);
  const [unknown] = givenNames(value).filter((each) => !known.split(", ").includes(each));
  if (unknown !== undefined) {
    throw new TypeError(`unknown field "${unknown}"; the fields are ${known}`);
  }
}

/**
 * Return the limits of a call, or throw for an option that it would lose. A wrapper may forward a
 * context, the options of a cancel, or a field that each of the call's `tasks` has with that value.
 */
export function limitsOf(options: CallOptions | undefined, tasks?: object[]): CallOptions {
  if (!options) return {};
  checkRecord("options", options, CALL_OPTIONS);
  for (const name of givenNames(options)) {
    if (CANCEL_OPTIONS.split(", ").includes(name)) continue;
    const isOfTask = tasks && TASK_FIELDS.split(", ").includes(name);
    if (isContext(options) && (!isOfTask || OF_CONTEXT.includes(name))) continue;
    if (!isOfTask) {
      const ofTask = tasks ? `, and a task has ${TASK_FIELDS}` : "";
      throw new TypeError(
        `unknown option "${name}"; a call has ${CALL_OPTIONS}, a cancel also revokeLease${ofTask}`,
      );
    }
    const value = Reflect.get(options, name);
    if (!tasks.every((task) => isDeepStrictEqual(Object(task)[name], value))) {
      throw new TypeError(`"${name}" is no option of the call; set it in the task or schedule`);
    }
  }
  return { timeoutMs: options.timeoutMs, signal: options.signal };
}

/** Throw for a flag such as "false" or a promise, which would count as true. */
export function checkFlag(name: string, value: unknown): void {
  const isCount = typeof value === "number";
  if (!value || isCount || /^(1|true|y|yes|on)$/i.test(String(value))) return;
  throw new TypeError(`${name} has the type ${typeof value}; give true or false`);
}

/** Other values are sent as their text, but an object without one would arrive as its type. */
export function checkText(name: string, value: unknown): void {
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw new RangeError(`${name} is a number beyond 2^53, which has lost digits; give a string`);
  }
  if (typeof value !== "string" && /^\[object \w+]$/.test(String(value))) {
    throw new TypeError(`${name} is an object; give a string`);
  }
}

function givenNames(record: object): string[] {
  return Object.keys(record).filter((name) => Reflect.get(record, name) !== undefined);
}

/** A context is passed for its signal. It is a job, or an instance of a class such as a request. */
function isContext(options: object): boolean {
  const prototype = Object.getPrototypeOf(options);
  const isInstance = prototype !== null && Object.getPrototypeOf(prototype) !== null;
  const isJob = "task" in options && "attempt" in options;
  return "signal" in options && (isJob || isInstance);
}
