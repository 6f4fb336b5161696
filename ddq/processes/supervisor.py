"""The parent of several processes: it starts them, replaces those that end, and stops them."""

from __future__ import annotations

import asyncio
import enum
import logging
import signal
import weakref
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from ddq.base.child import reap_orphans
from ddq.processes.child_handle import Child

log = logging.getLogger(__name__)

BACKOFF_MIN_S = 0.1
BACKOFF_MAX_S = 10.0
STABLE_S = 10.0
"""A process that worked for so long is replaced without the delay of those before it."""


class Exit(enum.Enum):
    """What the exit of a process means."""

    CRASHED = enum.auto()
    """The process is replaced after a delay, which grows with each crash."""
    RETIRED = enum.auto()
    """The process is replaced at once."""
    FINISHED = enum.auto()
    """The process is not replaced. The supervisor stops when all processes have finished."""
    FATAL = enum.auto()
    """A replacement would fail too, so the supervisor stops."""


class Policy:
    """The policy for servers: all processes are alike, and none exits unless it is asked to."""

    def options(self, number: int, shared: bytes) -> bytes:  # noqa: ARG002 - for subclasses
        """Return the standard input of a process that is about to start."""
        return shared

    def started(self, child: Child) -> None:
        """Note a new process, before any of its messages is read."""

    def stop(self, child: Child) -> None:
        """Ask a process to stop gracefully."""
        child.signal(signal.SIGTERM)

    def hurry(self, child: Child) -> None:
        """Ask a stopping process to stop at once."""
        # Not SIGTERM again: two equal signals may arrive as one.
        child.signal(signal.SIGINT)

    def exited(self, child: Child) -> Exit:  # noqa: ARG002 - for subclasses
        """Classify an exit. This is called once for each process, also during a stop."""
        return Exit.CRASHED


class ChildFailedError(Exception):
    """A process ended before it worked, and has said why.

    Attributes:
        status: its exit status.
    """

    def __init__(self, status: int) -> None:
        super().__init__(f"exit status {status}")
        self.status = status


class ChildKilledError(Exception):
    """A process ended in a way that it could not report; one line says which and how."""


@dataclass(frozen=True, slots=True)
class Supervised:
    """The processes of one parent.

    Attributes:
        command: starts one; its number and a descriptor follow.
        options: its standard input.
        count: how many.
        stop_s: from SIGTERM to SIGKILL, in seconds; None: no limit.
        hurry_s: from the second signal to SIGKILL.
        dies_with_parent: whether the processes are killed with their parent, instead of draining.
        descriptors: open files that the processes inherit.
    """

    command: Sequence[str]
    options: bytes
    count: int
    stop_s: float | None
    hurry_s: float = 5.0
    dies_with_parent: bool = False
    descriptors: Sequence[int] = ()


class ProcessSupervisor:
    """Keeps a number of processes running. MonitoredSupervisor adds metrics and health."""

    def __init__(self, supervised: Supervised, policy: Policy | None = None) -> None:
        self._policy = policy or Policy()
        self._exits = weakref.WeakKeyDictionary[Child, asyncio.Task[Exit]]()
        self._asked_to_stop = weakref.WeakSet[Child]()
        self._unfinished_count = supervised.count
        self._stop = asyncio.Event()
        self._supervised = supervised
        self._alive: set[Child] = set()
        self._places: dict[int, Child] = {}
        self._locks = {number: asyncio.Lock() for number in range(1, supervised.count + 1)}
        self._failures = dict.fromkeys(self._locks, 0)
        self._reload = asyncio.Event()
        self._ending = False
        self._collecting: set[asyncio.Task[Exit]] = set()
        self._keeping: set[asyncio.Task[None]] = set()
        self._group: asyncio.TaskGroup | None = None
        self._loop = asyncio.get_running_loop()

    def reload(self) -> None:
        """Replaces each process by a new one, which works before the old one drains."""
        self._reload.set()

    async def run(self, stop: asyncio.Event, on_ready: Callable[[dict[str, Any]], None]) -> None:
        """Keeps the processes running until ``stop`` is set; then they drain.

        Args:
            stop: is also set here, when all processes have finished or an exit is fatal.
            on_ready: is given what the first one said, when all are ready.

        Raises:
            ChildFailedError: one ended before all were ready.
            ChildKilledError: one was killed before all were ready, or did not end in time.
        """
        self._stop, hurry = stop, False
        try:
            if await self._start_all(stop):
                first = self._places[1].info
                assert first is not None
                on_ready(first)
                await self._keep_all(stop)
        except asyncio.CancelledError:
            # The second signal.
            hurry = True
            raise
        finally:
            await self._end_all(hurry=hurry)

    def _on_exit(self, child: Child) -> None:
        """Let a subclass record that a process has exited, for any reason."""

    def _on_restart(self) -> None:
        """Let a subclass record that a process is replaced because it has exited."""

    # Starting ------------------------------------------------------------------------------

    async def _start_all(self, stop: asyncio.Event) -> bool:
        """Whether all are ready; False if they are to stop meanwhile.

        The first one alone: what is wrong with the options or the store is then said once.
        """
        first, *others = self._locks
        for numbers in ([first], others):
            for number in numbers:
                self._places[number] = await self._start(number)
            for number in numbers:
                await self._settled(self._places[number], stop)
            if stop.is_set():
                return False
        return True

    async def _settled(self, child: Child, stop: asyncio.Event) -> None:
        """Waits until it is ready, or all are to stop."""
        stopping = asyncio.create_task(stop.wait(), name="ddq stop")
        settled = asyncio.create_task(child.settled.wait(), name="ddq process starts")
        try:
            await asyncio.wait({stopping, settled}, return_when=asyncio.FIRST_COMPLETED)
            if stop.is_set():
                self._ask_to_stop(self._alive)
                await settled
        finally:
            stopping.cancel()
            settled.cancel()
        if child.info is None:
            status = await child.ended()
            if status > 0:
                raise ChildFailedError(status)
            if not stop.is_set():
                raise ChildKilledError(
                    f"{describe_exit(child)} during startup; check the system log for the "
                    "cause, then start ddq again"
                )

    async def _start(self, number: int) -> Child:
        supervised = self._supervised
        options = self._policy.options(number, supervised.options)
        child = await Child.start(
            supervised.command,
            number,
            options,
            dies_with_parent=supervised.dies_with_parent,
            descriptors=supervised.descriptors,
        )
        self._alive.add(child)
        self._policy.started(child)
        task = asyncio.create_task(self._collect(child), name=f"ddq end of process {number}")
        self._exits[child] = task
        self._collecting.add(task)
        task.add_done_callback(self._collecting.discard)
        return child

    async def _collect(self, child: Child) -> Exit:
        """Wait for a process to exit, and return what the exit means."""
        await child.ended()
        self._alive.discard(child)
        self._on_exit(child)
        reap_orphans({each.pid for each in self._alive})
        kind = self._policy.exited(child)
        self._unfinished_count -= kind is Exit.FINISHED
        if kind is Exit.FATAL or not self._unfinished_count:
            self._stop.set()
        return kind

    # Keeping them running --------------------------------------------------------------------

    async def _keep_all(self, stop: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            self._group = group
            self._keep(self._reload_when_asked())
            for child in self._places.values():
                self._keep(self._replace_at_end(child))
            await stop.wait()
            for task in self._keeping:
                task.cancel()

    def _keep(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs until the processes are to stop."""
        assert self._group is not None
        task = self._group.create_task(work, name="ddq processes")
        self._keeping.add(task)
        task.add_done_callback(self._keeping.discard)

    async def _replace_at_end(self, child: Child) -> None:
        """Starts another process when this one has ended, unless a reload has done so."""
        kind, status = await asyncio.shield(self._exits[child]), await child.ended()
        if kind is Exit.FINISHED:
            if status:
                log.error("%(child)s %(end)s", {"child": _name(child), "end": _end(status)})
            return
        async with self._locks[child.number]:
            if self._places[child.number] is not child:
                return
            worked_s = self._loop.time() - child.ready_s if child.info is not None else 0.0
            if worked_s >= STABLE_S or kind is Exit.RETIRED:
                self._failures[child.number] = 0
            self._on_restart()
            why = None if kind is Exit.RETIRED else f"{_name(child)} {_end(status)}"
            await self._start_again(child.number, why)

    async def _back_off(self, number: int, why: str) -> None:
        delay_s = min(BACKOFF_MAX_S, BACKOFF_MIN_S * 2 ** min(self._failures[number], 10))
        self._failures[number] += 1
        log.error(
            "%(reason)s; starting a replacement in %(delay_s).1f s",
            {"reason": why, "delay_s": delay_s},
        )
        await asyncio.sleep(delay_s)

    async def _start_again(self, number: int, why: str | None) -> None:
        """Start processes until one is ready; ``why`` is None for a planned replacement."""
        while not self._stop.is_set():
            if why is not None:
                await self._back_off(number, why)
            try:
                child = await self._start_ready(number)
            except (ChildKilledError, OSError) as error:
                why = str(error)
            else:
                log.info("replacement %(child)s is ready", {"child": _name(child)})
                return

    async def _start_ready(self, number: int) -> Child:
        """Starts a process, and gives it its place when it is ready.

        Raises:
            ChildKilledError: it ended before.
            OSError: the machine does not start any.
        """
        child = await self._start(number)
        await child.settled.wait()
        if child.info is None:
            raise ChildKilledError(f"{_name(child)} {_end(await child.ended())} during startup")
        self._places[number] = child
        self._keep(self._replace_at_end(child))
        return child

    async def _reload_when_asked(self) -> None:
        while True:
            await self._reload.wait()
            self._reload.clear()
            log.info(
                "reload: replacing %(processes_count)d processes, one at a time",
                {"processes_count": len(self._locks)},
            )
            try:
                await self._replace_all()
            except (ChildKilledError, OSError) as error:
                log.error(  # noqa: TRY400 - no bug of ours
                    "reload aborted; the running processes keep serving: %(error)s",
                    {"error": error},
                )
            else:
                log.info("reload: done; all processes were replaced")

    async def _replace_all(self) -> None:
        for number, lock in self._locks.items():
            async with lock:
                old = self._places[number]
                new = await self._start_ready(number)
            log.info(
                "reload: %(new)s is ready; stopping %(old)s", {"new": _name(new), "old": _name(old)}
            )
            self._keep(self._drain(old))

    async def _drain(self, child: Child) -> None:
        self._ask_to_stop([child])
        if await self._left([child], self._supervised.stop_s):
            await self._kill([child])

    # Stopping ------------------------------------------------------------------------------

    async def _end_all(self, *, hurry: bool) -> None:
        """Returns when every process has ended, however often this is cancelled.

        Raises:
            ChildKilledError: one had to be killed.
            CancelledError: this was cancelled; the processes have ended all the same.
        """
        self._ending = True
        ending = asyncio.create_task(self._drain_all(), name="ddq end")
        interruption: asyncio.CancelledError | None = None
        if hurry:
            self._hurry()
        while not ending.done():
            try:
                await asyncio.wait({ending})
            except asyncio.CancelledError as error:
                interruption = error
                self._hurry()
        if interruption is not None:
            raise interruption from ending.exception()
        ending.result()

    def _ask_to_stop(self, children: Iterable[Child]) -> None:
        # Only once, since a second request would skip the drain.
        for child in set(children).difference(self._asked_to_stop):
            self._asked_to_stop.add(child)
            self._policy.stop(child)

    def _hurry(self) -> None:
        """Their second signal."""
        for child in self._alive:
            self._policy.hurry(child)
        self._loop.call_later(self._supervised.hurry_s, self._kill_left)

    def _kill_left(self) -> None:
        for child in self._alive:
            child.signal(signal.SIGKILL)

    async def _drain_all(self) -> None:
        self._ask_to_stop(self._alive)
        left = await self._left(self._alive, self._supervised.stop_s)
        if left:
            names = ", ".join(_name(child) for child in left)
            await self._kill(left)
            raise ChildKilledError(
                f"killed {names}, still running {self._supervised.stop_s:g} s after SIGTERM; no "
                "confirmed write is lost"
            )
        for task in [*self._collecting]:
            await task

    async def _left(self, children: Iterable[Child], timeout_s: float | None) -> list[Child]:
        """Those that still run after a time."""
        ends = {asyncio.create_task(child.ended()): child for child in children}
        if not ends:
            return []
        _, pending = await asyncio.wait(ends, timeout=timeout_s)
        for task in pending:
            task.cancel()
        return [ends[task] for task in pending]

    async def _kill(self, children: Iterable[Child]) -> None:
        for child in children:
            log.error(
                "%(child)s did not exit within %(timeout_s)g s of SIGTERM; killing it",
                {"child": _name(child), "timeout_s": self._supervised.stop_s},
            )
            child.signal(signal.SIGKILL)
            await child.ended()


def describe_exit(child: Child) -> str:
    """Name a process that has exited, and its signal or exit status."""
    assert child.status is not None
    return f"{_name(child)} {_end(child.status)}"


def _name(child: Child) -> str:
    return f"process {child.number} (pid {child.pid})"


def _end(status: int) -> str:
    """How it ended."""
    if status >= 0:
        return f"ended with exit status {status}"
    names = {number.value: number.name for number in signal.Signals}
    return f"was killed by {names.get(-status, f'signal {-status}')}"
