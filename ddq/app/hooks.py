"""Run an application's hooks when a worker starts and stops."""

import contextlib
import inspect
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor
from dataclasses import dataclass, field

from ddq.client.codec.arguments import wrong_type
from ddq.telemetry.logs import escaping_logger
from ddq.worker.callables import signature_of
from ddq.worker.hooks import HookThreads, call_hook

log = escaping_logger(__name__)

LifeHook = Callable[[], object]


def check_hook(name: str, hook: object) -> None:
    """Raise TypeError unless calling ``hook`` without arguments runs its body."""
    if not callable(hook) or inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook):
        raise wrong_type(name, hook, "a function without yield")
    try:
        signature_of(hook).bind()
    except TypeError as error:
        raise TypeError(
            f"{name} hooks get no arguments, but {hook!r} needs some: {error}"
        ) from None
    except ValueError:
        pass  # Some built-in functions have no signature.


@dataclass(slots=True)
class LifeHooks:
    """The start and stop hooks of an App, in the order of their registration."""

    start: list[LifeHook] = field(default_factory=list)
    stop: list[LifeHook] = field(default_factory=list)

    @contextlib.asynccontextmanager
    async def lifespan(self, executor: Executor | None = None) -> AsyncIterator[None]:
        """Run the start hooks, the block, and then every stop hook in reverse order.

        Args:
            executor: runs sync hooks; None starts a thread for them.
        """
        async with contextlib.AsyncExitStack() as stack:
            # Not in the event loop, where Django rejects queries.
            executor = executor or stack.enter_context(HookThreads())
            for hook in self.start:
                await _run(hook, executor)
            for hook in self.stop:
                stack.push_async_callback(_run, hook, executor)
            yield


async def _run(hook: LifeHook, executor: Executor) -> None:
    try:
        await call_hook(hook, executor)
    except Exception:
        # A bare "Connection refused" would read as if the queue were down.
        name = getattr(hook, "__name__", hook)
        log.exception("the hook %(hook)s failed", {"hook": name})
        raise
