import { isDate, isMap, isSet, isUint8Array } from "node:util/types";
import { isMessage } from "@bufbuild/protobuf";

/**
 * Encode a value as a payload, which a handler reads with `job.json<T>()`.
 *
 * As with JSON.stringify, a Date becomes ISO text and an undefined field is left out. Bytes become
 * URL-safe base64, a Set an array, a Map an object, and a bigint a number with all its digits.
 * NaN, Infinity and an invalid Date throw instead of becoming null.
 */
export function jsonPayload<T>(value: T): string {
  const text = JSON.stringify(value, function (this: Record<string, unknown>, key, converted) {
    const given = this[key];
    const isInvalid = isDate(given) && Number.isNaN(given.getTime());
    if (isInvalid || (typeof converted === "number" && !Number.isFinite(converted))) {
      throw new TypeError(`${key || "the value"} is ${given}, which JSON lacks; give null instead`);
    }
    if (typeof converted === "bigint") return JSON.rawJSON(String(converted));
    // JSON.stringify would end its digits with zeros, which other languages read as another integer.
    if (isLongInteger(converted)) return JSON.rawJSON(String(BigInt(converted)));
    const bytes = given instanceof ArrayBuffer ? new Uint8Array(given) : given;
    if (isUint8Array(bytes)) return base64(bytes).replaceAll("+", "-").replaceAll("/", "_");
    if (isMap(converted)) return Object.fromEntries(converted as Map<string, unknown>);
    return isSet(converted) ? [...converted] : converted;
  });
  if (text === undefined) throw new TypeError(`JSON has no ${typeof value}; give null instead`);
  return text;
}

/** From 1e21 on, JavaScript writes an exponent, which marks the number as a float. */
function isLongInteger(value: unknown): value is number {
  const size = typeof value === "number" ? Math.abs(value) : 0;
  return size > Number.MAX_SAFE_INTEGER && size < 1e21;
}

/** A reviver is slow, and only a number with 16 digits or a long exponent can need it. */
const LARGE_NUMBER = /(?<![.\d])\d{16}|\de\+?\d{3}/i;

/**
 * Parse a payload or the result of `client.wait`. The value is not checked against `T`.
 *
 * An integer from 2^53 on becomes a bigint. A number with a fraction or an exponent becomes the
 * nearest float, and throws a RangeError if it is too large for one.
 */
export function parseJson<T = unknown>(data: string | Uint8Array): T {
  const text = typeof data === "string" ? data : new TextDecoder().decode(data);
  return JSON.parse(text, LARGE_NUMBER.test(text) ? keepDigits : undefined);
}

function keepDigits(key: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  const source = context?.source ?? "";
  if (/^-?\d+$/.test(source)) return BigInt(source);
  if (Number.isFinite(value)) return value;
  throw new RangeError(`${key || "the value"} is too large for a number; send it as a string`);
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
