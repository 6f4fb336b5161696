import { isDate, isMap, isSet, isUint8Array } from "node:util/types";
import { isMessage } from "@bufbuild/protobuf";

/**
 * Encode a value as a payload, which a handler reads with `job.json<T>()`.
 *
 * As with JSON.stringify, a Date becomes ISO text and an undefined field is left out. Bytes become
 * URL-safe base64, a Set an array, a Map an object, and a bigint a number with all its digits, which
 * `job.json()` rounds beyond 2^53. NaN, Infinity and an invalid Date throw instead of becoming null.
 */
export function jsonPayload<T>(value: T): string {
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key, converted) {
    const given = this[key];
    const isInvalid = isDate(given) && Number.isNaN(given.getTime());
    if (isInvalid || (typeof converted === "number" && !Number.isFinite(converted))) {
      throw new TypeError(`${key || "the value"} is ${given}, which JSON lacks; give null instead`);
    }
    if (typeof converted === "bigint") return JSON.rawJSON(String(converted));
    const bytes = given instanceof ArrayBuffer ? new Uint8Array(given) : given;
    if (isUint8Array(bytes)) return base64(bytes).replaceAll("+", "-").replaceAll("/", "_");
    if (isMap(converted)) return Object.fromEntries(converted as Map<string, unknown>);
    return isSet(converted) ? [...converted] : converted;
  });
  if (text === undefined) throw new TypeError(`JSON has no ${typeof value}; give null instead`);
  return text;
}

/** Let JSON.stringify write a record and its messages: a bigint as text, and bytes as base64. */
export function withToJson<T extends object | undefined>(record: T): T {
  if (!record) return record;
  for (const name of fieldNames(record)) {
    const value = Reflect.get(record, name);
    if (isMessage(value)) withToJson(value);
  }
  // Not enumerable, so that comparisons and structuredClone() do not see it.
  const property = { value: toJSON, writable: true, configurable: true };
  return Object.defineProperty(record, "toJSON", property);
}

/** Leaves out the signal of a job, because logging a job must not count as reading its signal. */
function fieldNames(record: object): string[] {
  return Object.keys(record).filter((name) => name !== "signal");
}

function toJSON(this: object): object {
  const fields = fieldNames(this).map((name) => {
    const value = Reflect.get(this, name);
    if (isUint8Array(value)) return [name, base64(value)];
    return [name, typeof value === "bigint" ? String(value) : value];
  });
  return Object.fromEntries(fields);
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("base64");
}
