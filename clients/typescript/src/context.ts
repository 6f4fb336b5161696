import { AsyncResource } from "node:async_hooks";

/** The values of every AsyncLocalStorage at the time of construction. */
export class Context {
  readonly #resource = new AsyncResource("ddq");

  /** Call `work` with these values. Its `enterWith` changes neither them nor those of the caller. */
  run<T>(work: () => T): T {
    // With --no-async-context-frame, enterWith writes to the current resource, so each call has one.
    return this.#resource.runInAsyncScope(() => new AsyncResource("ddq").runInAsyncScope(work));
  }
}
