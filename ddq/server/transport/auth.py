"""Authenticates and authorizes calls, and cancels those whose caller loses its access."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any

from ddq.access import AccessControl, Caller, Waiting, rule_of
from ddq.access.scopes import Action, Scopes
from ddq.errors import DdqError
from ddq.server.throttled_log import ThrottledLog
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

_scopes: ContextVar[Scopes | None] = ContextVar("scopes", default=None)


def may(action: Action, topic: str) -> bool:
    """Return whether the caller of the current call has an action in its scopes for a topic."""
    scopes = _scopes.get()
    return scopes is None or scopes.allow(action, [topic])


def may_read(topic: str) -> bool:
    """Return whether the caller of the current call may read a topic."""
    return may(Action.READ, topic)


class MethodAccess:
    """Applies the AccessControl to the method SERVICE/NAME.

    Attributes:
        waits: its calls can last long, and have to be watched.
    """

    def __init__(self, path: str, access: AccessControl, metrics: Metrics) -> None:
        self._path = path
        self._rule = rule_of(path)
        self._access = access
        self._metrics = metrics
        self._log = ThrottledLog(log)
        self.waits = self._rule.waits

    def authenticate(self, context: Any) -> Caller:
        """Return the caller, or raise Unauthenticated."""
        caller = self._access.caller(context)
        if isinstance(caller, DdqError):
            raise self._recorded(context, caller)
        return caller

    def authorize(self, context: Any, caller: Caller, request: Any) -> None:
        """Raise PermissionDenied or Unauthenticated unless the request is allowed."""
        if self._rule.action is None:
            return
        if not self._access.still_knows(caller):
            # A request can arrive long after its call was authenticated.
            caller = self.authenticate(context)
        if error := self._access.refusal(self._rule, caller, request):
            raise self._recorded(context, error)
        _scopes.set(caller.scopes)

    @contextlib.contextmanager
    def watch(self, context: Any, request: Any) -> Iterator[Waiting]:
        """Interrupt the block with a DdqError if the caller loses its access."""
        topics = self._rule.named(request) if request is not None else None
        with self._access.waiting(self._rule, context, topics) as call:
            try:
                yield call
            except asyncio.CancelledError:
                if call.refused is None:
                    raise
                call.task.uncancel()
                raise call.refused from None

    def _recorded(self, context: Any, error: DdqError) -> DdqError:
        name = self._path.rpartition("/")[2]
        self._metrics.rpcs.labels(name, error.code.name, error.reason).inc()
        self._log.warning(
            error.reason,
            "rejected a call from %(peer)s to %(method)s: %(error)s",
            {"peer": context.peer(), "method": self._path, "error": error},
        )
        return error
