// Checks for plain JavaScript, where a misspelled or misplaced delay would run a task at once.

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
const WORK_OPTIONS = "concurrency, leaseMs, maxRunMs, graceMs, signal";
export const WORKER_OPTIONS = `${WORK_OPTIONS}, prefetch, name`;
export const CALL_OPTIONS = "timeoutMs, signal";
export const CANCEL_OPTIONS = `${CALL_OPTIONS}, revokeLease`;

/** One object may hold the options of several calls. `name` and `prefetch` are too common to count. */
const SHARED = `${CLIENT_OPTIONS}, ${WORK_OPTIONS}, ${CANCEL_OPTIONS}`.split(", ");
/** The names that other libraries have for an option. */
const OTHER_NAMES: Record<string, RegExp> = {
  address: /^(host(name)?|port|(base|server)?ur[il]|endpoint|target|servers?|connection)$/i,
  tls: /^(ssl|secure|ca|cert|credentials)$/,
  token: /^(auth|apiKey|password)$/,
  timeoutMs: /^deadline(Ms)?$/,
  signal: /^abort(Signal)?$/,
  revokeLease: /^force$/,
};
/** Each group says one thing about a task, in ddq's names and in those of other queues. */
const OF_TASK = [
  ["delayMs", "dueTime", "delay", "runAt", "startAfter"],
  ["retry", "attempts", "maxAttempts", "backoff"],
  ["id", "jobId"],
  ["keyLimit"],
  ...["payload", "headers", "key", "expireAfterMs", "onConflict", "debounceLimitMs"].map((name) => [
    name,
  ]),
];
/** A request or a job of the application has such fields too, and they say nothing of the task. */
const OF_CONTEXT = ["id", "payload", "headers", "key", "keyLimit"];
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
 * Throw for an unknown option that stands for an unset one, which the call would then lose.
 * Return the other unknown names, since an application may pass its own settings or a job.
 */
export function checkOptions(options: object, known: string): string[] {
  checkRecord("options", options, known);
  if (isJob(options)) return [];
  const unknown = givenNames(options).filter((name) => !SHARED.includes(name));
  const unset = known.split(", ").filter((name) => !(name in options));
  const isAlone = isPlain(options) && !SHARED.some((name) => name in options);
  // With DDQ_ADDRESS, a host or a port is taken to be the application's own.
  const missing = unset.filter(
    (name) => isAlone && !(name === "address" && process.env.DDQ_ADDRESS),
  );
  const wrong = unknown.find(
    (name) =>
      // Only a worker takes a name. With no other field beside it, the name is meant for the call.
      (name === "name" && isAlone && unknown.length === 1) ||
      unset.some((each) => resembles(name, each)) ||
      missing.some((each) => OTHER_NAMES[each]?.test(name)),
  );
  if (wrong === undefined) return unknown;
  throw new TypeError(`unknown option "${wrong}"; the options are ${known}`);
}

/**
 * Throw if the options of a call ask for something, such as a delay, that its tasks or its schedule
 * lack. Return the names that these have too, as when a wrapper passes its own options on.
 */
export function rejectMisplaced(
  options: object,
  targets: object[],
  place: string,
  known: string,
): string[] {
  if (isJob(options)) return [];
  const names = givenNames(Object(options));
  const isForeign = (name: string) => !SHARED.includes(name) && !groupOf(name);
  return names.filter((name) => {
    const group = groupOf(name);
    if (!group) return false;
    const hasIt = (target: object) => group.some((each) => !isDefault(each, Object(target)[each]));
    if (targets.every(hasIt) || isDefault(name, Reflect.get(options, name))) return true;
    const isRequest = "signal" in options && "headers" in options;
    const isContext = isRequest || !isPlain(options) || names.some(isForeign);
    if (isContext && OF_CONTEXT.includes(name)) return false;
    throw new TypeError(
      `"${name}" is no option of the call; set it in ${place}, which has ${known}`,
    );
  });
}

/** Throw for a flag such as "false" or a promise, which would count as true. */
export function checkFlag(name: string, value: unknown): void {
  const isCount = typeof value === "number";
  if (!value || isCount || /^(1|true|y|yes|on)$/i.test(String(value))) return;
  throw new TypeError(`${name} has the type ${typeof value}; give true or false`);
}

/** Other values are sent as their text, but an object without one would arrive as its type. */
export function checkText(name: string, value: unknown): void {
  if (typeof value !== "string" && /^\[object \w+]$/.test(String(value))) {
    throw new TypeError(`${name} is an object; give a string`);
  }
}

function givenNames(record: object): string[] {
  return Object.keys(record).filter((name) => Reflect.get(record, name) !== undefined);
}

/** Return the group of a task's field, whatever its case, its separators and its unit. */
function groupOf(name: string): string[] | undefined {
  if (SHARED.includes(name)) return undefined;
  const stem = (text: string) =>
    text.toLowerCase().replace(/(?<=.)[-_]|(ms|millis|secs?|seconds|minutes)$/g, "");
  // An application's own `ID` or `job_id` is too likely to mean something else.
  const matches = (each: string) =>
    each === name ||
    (!/id$/i.test(each) && !OF_CONTEXT.includes(each) && stem(each) === stem(name));
  return OF_TASK.find((group) => group.some(matches));
}

/** Return whether the value asks for nothing else than a task does without the field. */
function isDefault(name: string, value: unknown): boolean {
  return value == null || (!value && !/retry|attempts|backoff|expire|keyLimit/i.test(name));
}

function isPlain(record: object): boolean {
  const prototype = Object.getPrototypeOf(record);
  return !prototype || !Object.getPrototypeOf(prototype);
}

function isJob(options: object): boolean {
  return ["task", "attempt", "signal"].every((name) => name in Object(options));
}

/** Return whether the names differ only in case, separators, a suffix or one slip of the hand. */
function resembles(given: string, known: string): boolean {
  const [a, b] = [given, known].map((name) => name.toLowerCase().replace(/[-_]|_?m?s$/g, ""));
  if (a.length > 3 && a !== "time" && b.startsWith(a)) return true;
  if (a.length < 5) return a === b;
  const at = [...a].findIndex((letter, index) => letter !== b[index]);
  if (at < 0) return true;
  const swapped = a[at + 1] + a[at] + a.slice(at + 2);
  const rests = [b.slice(at), b.slice(at + 1)];
  return rests.includes(a.slice(at + 1)) || rests.includes(a.slice(at)) || rests[0] === swapped;
}
