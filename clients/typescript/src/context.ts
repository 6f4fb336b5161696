import { AsyncResource } from "node:async_hooks";

/** The values of every AsyncLocalStorage at the time of construction. */
export class Context {
  readonly #resource = new AsyncResource("ddq");

  /** Call `work` with these values. Its `enterWith` changes neither them nor those of the caller. */
  run<T>(work: () => T): T {
    // Up to Node 22, enterWith writes to the current resource, so each call needs its own.
    return this.#resource.runInAsyncScope(() => new AsyncResource("ddq").runInAsyncScope(work));
  }
}
