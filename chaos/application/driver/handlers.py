"""Handlers that follow the orders in their payload, and report each run."""

from __future__ import annotations

import asyncio
import json
import time
import zlib
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from chaos.application.driver.lines import emit
from ddq.worker import DeadLetter, Job, Retry, Snooze, Verdict
from ddq.worker.poison import is_suspect

WATCH_PERIOD_S = 0.1
SERIES_PREFIX = "series"
SERIES_RULE: dict[str, Any] = {
    "every": timedelta(seconds=1),
    "due": datetime(2020, 1, 1, tzinfo=UTC),
}
_CALL = b'{"function":'


class Orders(msgspec.Struct, omit_defaults=True):
    """A payload, which tells the handler what to do.

    Attributes:
        id: the task's name in the log.
        slow_attempts: only this many first attempts sleep; 0: all attempts.
        failures: this many first attempts raise.
        on_stop: the reaction to a stop request: ``raise`` or ``return``. ``watch`` also returns as
            soon as the worker is stopping. ``ignore`` finishes the work, unless the handler is
            cancelled.
        ending: retry, snooze, dead-letter or run-again, which the handler does once. All but
            dead-letter request a delay of ``delay_ms``.
    """

    id: str = ""
    sleep_ms: int = 0
    slow_attempts: int = 0
    failures: int = 0
    on_stop: str = "ignore"
    ending: str = ""
    delay_ms: int = 0
    padding: str = ""


def read_payload(task_id: str, payload: bytes) -> tuple[Orders, bytes]:
    """Return the orders in the payload of a task or of a function call, and their text."""
    if task_id.startswith(SERIES_PREFIX):
        return Orders(task_id.replace("@", " at ")), b""
    try:
        if payload.startswith(_CALL):
            call = json.loads(payload)
            if "occurrence" in call:
                due_ms = _ms(datetime.fromisoformat(call["occurrence"]))
                return Orders(f"{call['function']}@{due_ms:.0f}"), b""
            payload = call["arguments"]["text"].encode()
        orders = msgspec.json.decode(payload, type=Orders)
    except (ValueError, KeyError, msgspec.DecodeError):
        # The checker detects a damaged payload by its CRC.
        orders = Orders()
    orders.id = orders.id or task_id
    return orders, payload


class Run:
    """One run of a handler; creating it reports the start.

    Attributes:
        obeys_stop: whether a stop request ends the handler at once.
    """

    def __init__(self, job: Job) -> None:
        self.job = job
        self.obeys_stop = False
        self.orders, text = read_payload(job.id, job.payload)
        emit(
            "start",
            id=self.orders.id,
            crc=zlib.crc32(text),
            run=_run_name(job),
            topic=job.topic,
            task=job.id,
            due_ms=_ms(job.due_time),
            leased_ms=_ms(job.lease.receipt.store_time),
            lease_ms=job.lease.remaining / timedelta(milliseconds=1),
            isolated=is_suspect(job.lease),
        )
        if self.orders.padding:
            emit("count", name="large payloads")
        is_slow = job.attempt <= (self.orders.slow_attempts or job.attempt)
        self._until_s = time.monotonic() + is_slow * self.orders.sleep_ms / 1_000

    def next_sleep_s(self) -> float:
        """Return how long to sleep before checking the worker again; 0 if the work is done."""
        left_s = max(0.0, self._until_s - time.monotonic())
        return min(left_s, WATCH_PERIOD_S) if self.orders.on_stop == "watch" else left_s

    def report(self, outcome: str, **fields: object) -> None:
        """Report the end of the run."""
        if self.obeys_stop and (unleased_s := time.monotonic() - self.job.deadline_s) > 0:
            fields["unleased_ms"] = round(1_000 * unleased_s)
        emit("end", id=self.orders.id, outcome=outcome, run=_run_name(self.job), **fields)

    def finish(self) -> None:
        """End the run as ordered, by returning or raising."""
        job, orders = self.job, self.orders
        delay = timedelta(milliseconds=orders.delay_ms)
        error: Exception
        if job.attempt <= orders.failures:
            self.report("failed")
            error = RuntimeError("this attempt fails on purpose")
        elif orders.ending == "retry" and job.attempt == 1:
            self.report("failed", delay_ms=orders.delay_ms)
            error = Retry("on purpose", delay=delay)
        elif orders.ending == "snooze" and not job.lease.task.snoozes:
            self.report("snoozed", delay_ms=orders.delay_ms)
            error = Snooze(delay)
        elif orders.ending == "dead-letter" and job.lease.task.run == 1:
            self.report("dead")
            error = DeadLetter("on purpose")
        elif orders.ending == "run-again":
            self._run_again(delay)
            return
        else:
            self.report("ok")
            return
        if orders.ending:
            emit("count", name=f"handlers raised {type(error).__name__}")
        raise error

    def _run_again(self, delay: timedelta) -> None:
        following = Orders(f"{self.orders.id}-again")
        payload = text = msgspec.json.encode(following)
        if self.job.payload.startswith(_CALL):
            call = json.loads(self.job.payload) | {"arguments": {"text": text.decode()}}
            payload = msgspec.json.encode(call)
        self.job.run_again(delay=delay, payload=payload)
        crc = zlib.crc32(text)
        self.report("ok", delay_ms=self.orders.delay_ms, next_id=following.id, next_crc=crc)


class Handlers:
    """A sync and an async handler.

    Args:
        is_stopping: returns ``stopping`` of the Worker that runs the handlers.
    """

    def __init__(self, is_stopping: Callable[[], bool]) -> None:
        self._is_stopping = is_stopping

    def blocking(self, job: Job) -> None:
        """Handle a task in a thread."""
        run = Run(job)
        on_stop = run.orders.on_stop
        run.obeys_stop = on_stop != "ignore"
        while seconds := run.next_sleep_s():
            if on_stop == "ignore":
                time.sleep(seconds)
            elif job.wait_until_lost(seconds) or (on_stop == "watch" and self._is_stopping()):
                run.report("stopped")
                if on_stop == "raise":
                    raise RuntimeError("asked to stop")
                return
        run.finish()

    async def coroutine(self, job: Job) -> None:
        """Handle a task in the event loop."""
        run = Run(job)
        run.obeys_stop = True  # The worker cancels an async handler, whatever its orders say.
        on_stop = run.orders.on_stop
        try:
            while seconds := run.next_sleep_s():
                await asyncio.sleep(seconds)
                if on_stop == "watch" and self._is_stopping():
                    run.report("stopped")
                    return
        except asyncio.CancelledError:
            run.report("stopped")
            if on_stop in {"raise", "ignore"}:
                raise
        else:
            run.finish()


async def run_occurrence(job: Job, report: Callable[[dict[str, Any]], None]) -> None:
    """Report a run of a series, which may then fail once or for good, as its time says."""
    time_ms, incarnation = _ms(job.occurrence), job.lease.task.incarnation
    about = {"topic": job.topic, "task": job.id, "due_ms": _ms(job.due_time)}
    report(about | {"time_ms": time_ms, "incarnation": incarnation})
    await asyncio.sleep(0.4)
    if job.attempt <= (0, 1, 0, 2, 0)[int(time_ms) // 1_000 % 5]:
        raise RuntimeError("this attempt fails on purpose")


def report_verdict(job: Job, verdict: Verdict) -> None:
    """Report how a delivery was settled."""
    if job.id.startswith(SERIES_PREFIX):
        return
    name = read_payload(job.id, job.payload)[0].id
    if verdict is Verdict.ACKED:
        emit("acked", id=name, run=_run_name(job))
    else:
        leased_ms = _ms(job.lease.receipt.store_time)
        emit("settled", id=name, run=_run_name(job), verdict=verdict.value, leased_ms=leased_ms)


def _run_name(job: Job) -> str:
    return job.lease.token[-6:].hex()


def _ms(moment: datetime | None) -> float:
    return round(moment.timestamp() * 1_000) if moment else 0
