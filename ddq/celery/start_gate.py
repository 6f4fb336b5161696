"""Lets a task without ``acks_late`` start only after ddq has confirmed its ack.

Celery sends that ack when the task has already started, and does not wait for it. After an outage
beyond the lease, another worker would run the same task. A task with ``acks_late`` only checks
whether it was revoked while it waited in the worker.
"""

import contextlib
import functools
import inspect
import time
from typing import Any

from celery import current_task, signals
from celery.exceptions import Ignore
from kombu.exceptions import KombuError

from ddq.celery import launcher, link
from ddq.celery.settings import log, settings_of

WAIT_MAX_S = 5.0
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
    # A task that is registered later inherits the gate.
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


def _confirm_start(task: Any) -> None:
    """Return if the task may start, and otherwise raise Ignore."""
    request, began_s = task.request, time.monotonic()
    if (delivery := _delivery(task)) is None:
        return
    path, leased_s, number = delivery
    if task.acks_late and began_s - leased_s < FRESH_S:
        return
    verb, most_s = ("check", FRESH_S) if task.acks_late else ("start", WAIT_MAX_S)
    # The wait counts towards the task's time limits, and reaching one would fail the task.
    limits_s = (*(request.timelimit or ()), task.time_limit, task.soft_time_limit)
    end_s = began_s + min([most_s, *(each / 2 for each in limits_s if each)])
    try:
        with link.gates():
            wait_s = max(0.0, end_s - time.monotonic())
            (verdict,), _ = link.call(path, most_s, verb, number, wait_s)
    except (ConnectionError, KombuError) as error:
        verdict = "start" if task.acks_late else str(error)
    except OSError:
        return  # This process has no file descriptor left. Celery's own ack reaches the helper.
    if verdict == "start":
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
