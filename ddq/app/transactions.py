"""Tie a request to the caller's transaction, by an outbox row or by a callback at the commit."""

import importlib
from collections.abc import Callable
from dataclasses import dataclass

from ddq.app.commit import on_commit
from ddq.app.connection import Connection
from ddq.app.limits import check_name, check_topic
from ddq.client.codec.arguments import seconds
from ddq.deferred.requests import Kind, Request
from ddq.outbox import Outbox
from ddq.outbox.withdrawal import AsyncWithdrawal, BlockingWithdrawal, run_blocking


@dataclass(frozen=True, slots=True)
class Transactions:
    """Serves an App's ``*_on_commit`` methods, and lets its direct calls see the outbox."""

    connect: Callable[[], Connection]
    outbox: Outbox | None = None

    def add(self, request: Request, using: object) -> None:
        """Make a request take effect if the transaction that ``using`` names commits."""
        _check(request)
        if self.outbox is not None:
            self.outbox.add(request, using)
            return
        if not isinstance(using, str | None):
            raise TypeError(
                f"using is a {type(using).__name__}, but the App {request.topic} has no outbox; "
                "give it outbox=SQLAlchemyOutbox(engine), or give the alias of a Django database"
            )
        try:
            importlib.import_module("django.db")
        except ImportError as error:
            method = "enqueue" if request.task else "cancel" if request.task_id else "cancel_by_key"
            raise ImportError(
                f"{method}_on_commit needs Django; install it, or call {method} after your "
                "transaction has committed. For SQLAlchemy, give the App an outbox"
            ) from error
        on_commit(request, self.connect, using)

    async def add_async(self, request: Request, using: object) -> None:
        """Write a request into the outbox; the async form of ``add``."""
        _check(request)
        if self.outbox is None:
            raise TypeError(
                f"the *_on_commit_async methods need an outbox, and the App {request.topic} has "
                "none; give it outbox=SQLAlchemyOutbox(engine) or outbox=DjangoOutbox()"
            )
        await self.outbox.add_async(request, using)

    def withdraw(self, request: Request) -> int:
        """Remove the committed calls that a direct cancel concerns, and return their number.

        The caller then sends the cancel to the server. Errors of the database pass through.

        Raises:
            WrongFunction: a call of another function waits with this id.
            RevisionMismatch: the cancel expects a revision, but a row will replace the task.
            OutcomeUnknown: a relay held a row, or the database was silent, until the timeout.
        """
        if self.outbox is None:
            return 0
        _check(request)
        return run_blocking(BlockingWithdrawal(self.outbox, request, self.connect().call).run())

    async def withdraw_async(self, request: Request) -> int:
        """Remove the calls that a direct cancel concerns; the async form of ``withdraw``."""
        if self.outbox is None:
            return 0
        _check(request)
        return await AsyncWithdrawal(self.outbox, request, self.connect().call_async).run()

    def awaits_replacement(self, request: Request) -> bool:
        """Return whether a committed row will replace the task that this cancel names."""
        if self.outbox is None:
            return False
        _check(request)
        withdrawal = BlockingWithdrawal(self.outbox, request, self.connect().call)
        return run_blocking(withdrawal.finds_replacement())

    async def awaits_replacement_async(self, request: Request) -> bool:
        """Return whether a row will replace a task; the async form of ``awaits_replacement``."""
        if self.outbox is None:
            return False
        _check(request)
        withdrawal = AsyncWithdrawal(self.outbox, request, self.connect().call_async)
        return await withdrawal.finds_replacement()


def key_cancel(topic: str, key: str, revoke_lease: bool, timeout_s: float | None = None) -> Request:
    """Return the request that cancels a key, or raise if the key is invalid."""
    check_name("key", key)
    kind = Kind.REVOKE_KEY if revoke_lease else Kind.CANCEL_KEY
    return Request(topic, kind, key=key, timeout_s=timeout_s)


def _check(request: Request) -> None:
    check_topic(request.topic)
    if request.timeout_s is not None:
        seconds("timeout_s", request.timeout_s)
