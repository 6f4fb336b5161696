import { durationMs } from "@bufbuild/protobuf/wkt";
import { Code as CodeNumber, ConnectError } from "@connectrpc/connect";
import type { Task } from "./stubs/ddq/v1/task_pb.js";
import { ErrorInfoSchema, RetryInfoSchema } from "./stubs/error_details_pb.js";
import type { Status } from "./stubs/google/rpc/status_pb.js";

/**
 * The name of a gRPC status code, such as "NotFound". A service that uses grpc-js would send a
 * number in an error's `code` to its own callers, as if their request had that fault.
 */
export type Code = keyof typeof CodeNumber;
export const Code = Object.fromEntries(
  Object.values(CodeNumber).flatMap((name) => (typeof name === "string" ? [[name, name]] : [])),
) as { readonly [Name in Code]: Name };

/** One failed attempt of a call. */
export interface Failure {
  code: Code;
  reason: string;
  message: string;
  metadata?: Record<string, string>;
  /** This attempt certainly had no effect. */
  definite?: boolean;
  retryable?: boolean;
  /** The pause that the server asks for. */
  retryDelayMs?: number;
  cause?: unknown;
}

/**
 * A failed call. The subclass says whether it had an effect; the fields describe its last attempt.
 * `cause` is the reason of the signal that ended the call, or else the error of the connection.
 */
export abstract class DdqError extends Error {
  readonly code: Code;
  /** ddq's name for the error, such as TASK_ID_CONFLICT, or else TRANSPORT_ERROR. */
  readonly reason: string;
  readonly metadata: Record<string, string>;
  /** The id of an enqueue, also a generated one. Retry with this id to avoid a duplicate. */
  taskId?: string;
  /** If no task of an `enqueueBatch` was enqueued: the id and the error of each, in order. */
  declare results?: { id: string; error: DdqError }[];

  constructor(summary: string, failure: Failure) {
    super(
      `${summary}: ${failure.reason}: ${failure.message}`,
      failure.cause === undefined ? {} : { cause: failure.cause },
    );
    this.name = new.target.name;
    this.code = failure.code;
    this.reason = failure.reason;
    // grpc-js takes an error's `metadata` for its trailers, and ends the process if it cannot clone them.
    this.metadata = Object.defineProperty({ ...failure.metadata }, "clone", { value: () => {} });
    if (failure.retryable) TRANSIENT.add(this);
  }
}

const TRANSIENT = new WeakSet<DdqError>();

/** Return whether the call would have been retried, given more time. */
export function isTransient(error: DdqError): boolean {
  return TRANSIENT.has(error);
}

/**
 * The call had no effect: it was rejected or never sent. The one exception is a cancel with the
 * reason TASK_LEASED, which has made the running attempt the task's last.
 */
export class RejectedError extends DdqError {}

/** The call may have taken effect, or still may. */
export class OutcomeUnknownError extends DdqError {}

/** The server enqueued the task without its `key`, `keyLimit` or `expireAfterMs`. */
export class OptionIgnoredError extends DdqError {}

/** `wait` found the task, but no result. The subclass says why. */
export abstract class NoResultError extends DdqError {
  /** The task as it was last read. Use `get` for its payload. */
  declare readonly task: Task;

  constructor(task: Task, failure: Failure) {
    super(`${task.topic}/${task.id} has no result`, failure);
    // Not enumerable, so that a log of the error does not show the task's headers.
    Object.defineProperty(this, "task", { value: task });
  }
}

/** The wait ended before the task did. */
export class TaskPendingError extends NoResultError {}

/** The task is a dead letter; see `task.lastError`. */
export class TaskDeadError extends NoResultError {}

/** The task was cancelled or purged. */
export class TaskCancelledError extends NoResultError {}

/** The task succeeded without a result. */
export class ResultMissingError extends NoResultError {}

/** The task succeeded, but the worker or the server dropped its result. */
export class ResultDroppedError extends ResultMissingError {}

const NO_HANDLER: Code[] = [Code.Unauthenticated, Code.PermissionDenied, Code.Unimplemented];
const UNCERTAIN: Code[] = [Code.Unknown, Code.Internal, Code.DataLoss, Code.DeadlineExceeded];
const RETRYABLE = ["OVERLOADED", "TOPIC_FULL", "STORE_FULL", "TOPIC_CHANGED", "REQUEST_EXPIRED"];

/**
 * The reasons of a server whose route to the store is closed, is silent, or leads only to a replaced
 * master. Not ROLLBACK_DETECTED or CLOCK_UNSAFE, which another server might merely fail to notice.
 */
const STORE_LOST = ["STORE_UNREACHABLE", "WRITE_OUTCOME_UNKNOWN", "NOT_ENOUGH_REPLICAS"];

/** Return whether an error, or an item of a batch reply, shows that the server has lost the store. */
export function lostStore(outcome: unknown): boolean {
  if (outcome instanceof ConnectError) return STORE_LOST.includes(failureOf(outcome).reason);
  const { results } = Object(outcome);
  if (!Array.isArray(results)) return false;
  return outcomes(results.filter((item) => item.status?.code === CodeNumber.Unavailable)).some(
    lostStore,
  );
}

/** Return whether an enqueue found an equal task under its id, which will not run. */
export function hasSameContent({ metadata }: Failure): boolean {
  return metadata?.same_content === "true";
}

/** The answers of a proxy without a route. A server that lacks a method has another message. */
const NO_ROUTE = ["HTTP 404", ""];

export const AT_CONNECTION_LIMIT =
  "at its connection limit (--connections-max-count); see the server's log";
const BAD_GATEWAY = `HTTP 502; the server behind the proxy may be down, or ${AT_CONNECTION_LIMIT}`;

/** `hasSucceeded` says that the address has worked, so that a missing route is an outage. */
export function failureOf(error: ConnectError, hasSucceeded = false): Failure {
  const { rawMessage } = error;
  const code = (CodeNumber[error.code] ?? Code.Unknown) as Code;
  const message = rawMessage === "HTTP 502" ? BAD_GATEWAY : rawMessage;
  const info = error.findDetails(ErrorInfoSchema).find(({ domain }) => domain === "ddq.v1");
  if (!info) {
    const definite = NO_HANDLER.includes(code);
    const isOutage = hasSucceeded && code === Code.Unimplemented && NO_ROUTE.includes(message);
    const retryable = isOutage || (!definite && code !== Code.ResourceExhausted);
    return { code, reason: "TRANSPORT_ERROR", message, definite, retryable, cause: error.cause };
  }
  const { reason, metadata } = info;
  const delay = error.findDetails(RetryInfoSchema)[0]?.retryDelay;
  return {
    code,
    reason,
    message,
    metadata,
    definite: reason !== "WRITE_OUTCOME_UNKNOWN" && !UNCERTAIN.includes(code),
    retryable: code === Code.Unavailable || RETRYABLE.includes(reason),
    retryDelayMs: delay && durationMs(delay),
  };
}

/** Return the items of a batch reply, with an error instead of each item that failed. */
export function outcomes<T extends { status?: Status }>(results: T[]): (T | ConnectError)[] {
  return results.map((item) => {
    if (!item.status?.code) return item;
    const error = new ConnectError(item.status.message, item.status.code);
    error.details = item.status.details.map(({ typeUrl, value }) => ({
      type: typeUrl.slice(typeUrl.lastIndexOf("/") + 1),
      value,
    }));
    return error;
  });
}
