"""Lets a task without ``acks_late`` start only after ddq has confirmed its ack.

Celery sends that ack when the task has already started, and does not wait for it. After an outage
beyond the lease, another worker would run the same task. A task with ``acks_late`` only checks
whether it was revoked or handed on while it waited in the worker.

If the worker begins to stop while an ack is unconfirmed, the task starts all the same: the ack may
have been applied, and the helper may not live to publish the task again.
"""

import contextlib
import functools
import inspect
import math
import time
from collections.abc import Mapping
from typing import Any

from celery import current_task, signals
from celery.exceptions import Ignore
from kombu.exceptions import KombuError, OperationalError

from ddq.celery import launcher, link, worker
from ddq.celery.settings import log, settings_of

WAIT_MAX_S = 5.0
"""The wait at the gate may use this much of a task's time limit, or a tenth if that is more."""
STOP_WAIT_S = 1.0
"""The time in which a healthy server confirms an ack. A stopping worker waits no longer."""
FIRST_WAIT_S, PAUSE_MAX_S = 0.1, 0.5
"""After its first call a task polls, so that it notices a stop and occupies no connection."""
FRESH_S = 0.5
"""A task with ``acks_late`` needs no check this soon after its lease. Also a check's timeout."""
TAG_PREFIX = "ddq:"
"""A delivery tag is this prefix and ``socket:monotonic time:number``."""


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def _prepare_worker(sender: Any, **_: object) -> None:
    with sender.app.connection_for_read() as connection:
        if connection.transport.driver_type != "ddq":
            return
        # Before the pool forks, or each child would start a helper.
        launcher.helper_path(settings_of(connection))
    worker.watch(sender)
    # A task that is registered later inherits the gate.
    kind: Any
    for kind in (sender.app.Task, *map(type, sender.app.tasks.values())):
        hook = inspect.getattr_static(kind, "before_start")
        if not getattr(hook, "is_gated", False):
            kind.before_start = _gated(hook)


def _gated(hook: Any) -> Any:
    @functools.wraps(hook)
    def gated(task: Any, *args: object, **kwargs: object) -> object:
        _confirm_start(task)
        bound = hook.__get__(task, type(task)) if hasattr(hook, "__get__") else hook
        return bound(*args, **kwargs)

    gated.is_gated = True  # type: ignore[attr-defined]
    gated.__module__ = __name__  # Celery does not call a hook that seems to be its own.
    return gated


def _delivery(task: Any) -> tuple[str, float, int] | None:
    """Return the parts of the delivery tag of a task's request, if ddq has delivered it."""
    tag = (getattr(task.request, "properties", None) or {}).get("delivery_tag")
    if not (isinstance(tag, str) and tag.startswith(TAG_PREFIX)):
        return None
    path, leased_s, number = tag.removeprefix(TAG_PREFIX).rsplit(":", 2)
    return path, float(leased_s), int(number)


def note_publish(*, has_failed: bool) -> None:
    """Have a task with ``acks_late`` delivered again if an outage fails its last publish."""
    if not (current_task and current_task.acks_late and (delivery := _delivery(current_task))):
        return
    if has_failed != current_task.request.get("ddq_is_kept", False):
        current_task.request.update(ddq_is_kept=has_failed)
        with contextlib.suppress(OSError, KombuError):
            link.call(delivery[0], WAIT_MAX_S, "keep", delivery[2], has_failed)


def is_last_chance(headers: Mapping[str, Any]) -> bool:
    """Return whether the running task's next step is lost if it fails to publish this message.

    Celery publishes a retry, a replacement, a callback, a chain's next step and a chord's body
    where no code of the application can handle a failure. A chord fails even if its last task is
    delivered again, and a task that reaches its time limit is acked even with ``acks_late``.
    """
    if not (current_task and _delivery(current_task)):
        return False
    request = current_task.request
    errbacks = (each for each in request.errbacks or () if isinstance(each, Mapping))
    has_step = (
        headers.get("id") == request.id
        or (headers.get("replaced_task_nesting") or 0) > (request.get("replaced_task_nesting") or 0)
        or any(each.get("task") == headers.get("task") for each in errbacks)
        # Celery may have taken the last step out of the chain by now.
        or request.chain is not None
        or request.callbacks
    )
    comes_again = current_task.acks_late and math.isinf(worker.time_limit_s(current_task))
    return bool(request.chord or (has_step and not comes_again))


def _check(task: Any, path: str, leased_s: float, number: int) -> str:
    """Return the helper's verdict on a task with ``acks_late``, or "start" if there is none."""
    with contextlib.suppress(OSError, KombuError):
        if time.monotonic() - leased_s < FRESH_S:
            link.tell(path, "begin", number)
            return "start"
        end_s = time.monotonic() + min(FRESH_S, worker.time_limit_s(task) / 2)
        with link.gates():
            wait_s = max(0.0, end_s - time.monotonic())
            return str(link.call(path, FRESH_S, "check", number, wait_s)[0][0])
    return "start"


def _wish(waited_s: float, limit_s: float) -> str:
    """Return what the helper is to do about an unconfirmed ack; see ``Leases.start``."""
    if worker.is_stopping():
        return "run" if waited_s >= STOP_WAIT_S else "stop"
    # The wait counts towards the task's time limit, and reaching that would fail the task.
    if waited_s >= limit_s / 2:
        return "leave"
    return "late" if waited_s > max(WAIT_MAX_S, limit_s / 10) else "wait"


def _await_ack(path: str, number: int, limit_s: float) -> str:
    """Return "start", "unconfirmed", "revoked", or why the task must not start."""
    began_s, has_waited = time.monotonic(), False
    while True:
        try:
            with link.gates():
                wish = _wish(time.monotonic() - began_s, limit_s)
                wait_s = 0 if has_waited else min(FIRST_WAIT_S, limit_s / 2)
                (verdict,), _ = link.call(path, WAIT_MAX_S, "start", number, wait_s, wish)
        except OperationalError:  # The helper is frozen, and may yet send the ack.
            verdict = "unconfirmed" if worker.is_stopping() else "wait"
        except (ConnectionError, KombuError) as error:
            # A helper that has died while it waited for the confirmation publishes nothing again.
            return "unconfirmed" if has_waited else str(error)
        except OSError:
            # This process has no file descriptor left. Celery's own ack reaches the helper.
            verdict = "wait" if has_waited else "start"
        if verdict != "wait":
            return str(verdict)
        has_waited, waited_s = True, time.monotonic() - began_s
        time.sleep(max(0.01, min(PAUSE_MAX_S, waited_s / 4, limit_s / 2 - waited_s)))


def _confirm_start(task: Any) -> None:
    """Return if the task may start, and otherwise raise Ignore."""
    if (delivery := _delivery(task)) is None:
        return
    request, (path, _, number) = task.request, delivery
    if task.acks_late:
        verdict = _check(task, *delivery)
    else:
        verdict = _await_ack(path, number, worker.time_limit_s(task))
    if verdict == "unconfirmed":
        log.warning(
            "%(task)s[%(id)s] starts although ddq has not confirmed its ack, because the worker "
            "or its helper is stopping; the task may run twice",
            {"task": task.name, "id": request.id},
        )
    if verdict in {"start", "unconfirmed"}:
        return
    if verdict == "revoked":
        stores = not task.ignore_result or task.store_errors_even_if_ignored
        task.backend.mark_as_revoked(request.id, "revoked", request=request, store_result=stores)
    else:
        log.warning(
            "%(task)s[%(id)s] is left to a later delivery: %(reason)s",
            {"task": task.name, "id": request.id, "reason": verdict},
        )
    raise Ignore
