"""Lets a task without ``acks_late`` start only after ddq has confirmed its ack.

Celery sends that ack when the task has already started, and does not wait for it. After an outage
beyond the lease, another worker would run the same task.
"""

import functools
from collections.abc import Callable
from typing import Any

from celery import signals
from celery.exceptions import Ignore
from kombu.exceptions import KombuError

from ddq.celery import link
from ddq.celery.settings import log, settings_of

WAIT_MAX_S = 5.0
TAG_PREFIX = "ddq:"
"""A delivery tag is this prefix, the path of the helper's socket, a colon and a number."""


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def _prepare_worker(sender: Any, **_: object) -> None:
    with sender.app.connection_for_read() as connection:
        if connection.transport.driver_type != "ddq":
            return
        # Before the pool forks, or each child would start a helper.
        link.helper_path(settings_of(connection))
    for task in sender.app.tasks.values():
        kind = type(task)
        if not getattr(vars(kind).get("before_start"), "is_gated", False):
            kind.before_start = _gated(kind.before_start)


def _gated(before_start: Callable[..., object]) -> Callable[..., object]:
    @functools.wraps(before_start)
    def gated(task: Any, *args: object, **kwargs: object) -> object:
        if not task.acks_late:
            _confirm_start(task)
        return before_start(task, *args, **kwargs)

    gated.is_gated = True  # type: ignore[attr-defined]
    gated.__module__ = __name__  # Celery does not call a hook that seems to be its own.
    return gated


def _confirm_start(task: Any) -> None:
    """Return if the task may start, and otherwise raise Ignore."""
    request = task.request
    tag = (getattr(request, "properties", None) or {}).get("delivery_tag")
    if not (isinstance(tag, str) and tag.startswith(TAG_PREFIX)):
        return
    path, _, number = tag.removeprefix(TAG_PREFIX).rpartition(":")
    # The wait counts towards the task's time limits, and reaching one would fail the task.
    limits_s = (*(request.timelimit or ()), task.time_limit, task.soft_time_limit)
    wait_s = min([WAIT_MAX_S, *(each / 2 for each in limits_s if each)])
    try:
        (verdict,), _ = link.call(path, wait_s, "start", int(number), wait_s)
    except (ConnectionError, KombuError) as error:
        verdict = str(error)
    if verdict == "start":
        return
    if verdict == "revoked":
        stores = not task.ignore_result or task.store_errors_even_if_ignored
        task.backend.mark_as_revoked(request.id, "revoked", request=request, store_result=stores)
    else:
        log.warning("%s[%s] is left to a later delivery: %s", task.name, request.id, verdict)
    raise Ignore
