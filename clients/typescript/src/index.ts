export { type CancelOptions, Client } from "./client.js";
export type { ClientOptions } from "./connection.js";
export {
  Code,
  DdqError,
  NoResultError,
  OptionIgnoredError,
  OutcomeUnknownError,
  RejectedError,
  ResultDroppedError,
  ResultMissingError,
  TaskCancelledError,
  TaskDeadError,
  TaskPendingError,
} from "./errors.js";
export {
  DeadLetter,
  type Handler,
  type Job,
  Retry,
  type RunningJob,
  Snooze,
  type WorkerJob,
} from "./job.js";
export { jsonPayload, parseJson } from "./json.js";
export type { CallOptions } from "./options.js";
export type { BatchResult } from "./producer.js";
export { type EnqueueResult, OnConflict } from "./stubs/ddq/v1/delay_queue_service_pb.js";
export { DropCause, ResultStatus, type Task, TaskState } from "./stubs/ddq/v1/task_pb.js";
export { functionCall, type NewTask, type RetryPolicy, type Schedule } from "./task.js";
export type { WaitOptions } from "./wait.js";
export type { WorkerOptions } from "./worker.js";
