"""Long polling: runs a round over the shards of a Retrieve, waits for a hint, and repeats."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from ddq.errors import Unavailable
from ddq.server.delivery.claim import Claim
from ddq.server.delivery.fetch import Attempt, CancelToken, Fetch, QueryResults, Wanted
from ddq.server.delivery.leasing import Leasing
from ddq.server.delivery.liveness import Liveness
from ddq.server.delivery.notifier import ReadyNotifier, Waiter
from ddq.server.delivery.offers import Offers, Withdrawals
from ddq.server.delivery.rounds import Round
from ddq.server.delivery.shard_health import ShardHealth, Shards
from ddq.server.delivery.shard_query import SHARE_S, WAIT_MARGIN_S
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.keys import ShardId
from ddq.store.schema.types import Leased
from ddq.store.topology import Node

SAFETY_S = 30.0
"""A Retrieve whose "ready" hint was lost queries its shards again after this long."""


@dataclass(slots=True)
class StreamWaiter:
    """Keeps a stream's position in the wait queue from one reply to the next.

    Attributes:
        is_repeat: the request_id of the last round had been answered before.
        current_until_s: until then, hints cover all that happened since every shard was queried.
        renew: adds the credit that has arrived during a wait.
    """

    waiter: Waiter
    is_repeat: bool = False
    current_until_s: float = -math.inf
    renew: Callable[[Wanted], Wanted] | None = None

    def note(self, found: QueryResults, shards: Shards, only: frozenset[ShardId]) -> None:
        """Record the results of a round over all shards, or over those in ``only``."""
        self.is_repeat = found.is_retry
        if found.error or found.is_retry or len(found.answered) < len(only or shards.all):
            self.current_until_s = -math.inf
        elif not only:
            self.current_until_s = asyncio.get_running_loop().time() + SAFETY_S


class Retrieval:
    """Leases tasks from the shards of several topics, fairly, and waits for the first."""

    def __init__(
        self,
        topics: TopicRegistry,
        jobs: JobStore,
        notifier: ReadyNotifier,
        known_node: Callable[[str], Node | None],
    ) -> None:
        self._topics, self._jobs, self._notifier = topics, jobs, notifier
        self._health = ShardHealth(topics, jobs, notifier, known_node)
        self._leasing = Leasing(self._health, notifier)
        self._withdrawals = Withdrawals(jobs)
        self.is_ending = False

    def end_waits(self) -> None:
        """Send empty replies to the waiting calls, and let no later call wait."""
        self.is_ending = True
        self._notifier.wake()

    async def close(self) -> None:
        """Stop the background tasks."""
        await self._health.breaker.close()
        await self._withdrawals.close()

    def new_offers(self, lease_ms: int | None) -> Offers:
        """Return the tracker of one reply, for a caller that may fail to send it."""
        return Offers(self._withdrawals, lease_ms)

    def new_liveness(self, names: Sequence[str] = ()) -> Liveness:
        """Return the watcher of one stream's leases, which are of the topics with these names."""

        def patience_s() -> float | None:
            shards = self._health.shards_of(map(self._topics.known, names))
            is_spread = len(set(map(self._health.node_of, shards))) > 1
            return self._health.patience_s(shards) if is_spread else None

        return Liveness(self._jobs, patience_s)

    @contextmanager
    def position(self, topics: Sequence[str]) -> Iterator[StreamWaiter]:
        """Join the wait queue. A stream without credit must leave it, or it absorbs wake-ups."""
        with self._notifier.waiting(topics) as waiter:
            yield StreamWaiter(waiter)

    async def retrieve(
        self,
        wanted: Wanted,
        call: Call,
        cancel_token: CancelToken | None = None,
        position: StreamWaiter | None = None,
        offers: Offers | None = None,
    ) -> list[Leased]:
        """Lease tasks; an empty list if none became ready in time.

        A stream passes its ``position``. A caller whose reply may stay unsent passes ``offers``.

        Raises:
            DdqError: no task was found, and a shard failed. Any leases are withdrawn.
        """
        offers = offers or self.new_offers(wanted.lease_ms)
        cancel_token, is_stream = cancel_token or CancelToken(), position is not None
        may_claim = call.request_id and wanted.attempt is not Attempt.RETRY and not is_stream
        claim = Claim(self._jobs, call) if may_claim else None
        try:
            with ExitStack() as stack:
                position = position or stack.enter_context(self.position(wanted.topics))
                cancel_token.waiter = position.waiter
                fetch = Fetch(wanted, call, offers, position.waiter, cancel_token, claim)
                found = await self._poll(fetch, position)
            if not found.is_final and found.error:
                # An error would end a stream, and with it the delivery from the other shards.
                shards = self._health.shards_of(map(self._topics.known, wanted.topics))
                is_down = all(self._health.breaker.error(shard.name) for shard in shards)
                if is_down or not (is_stream and isinstance(found.error, Unavailable)):
                    raise found.error
            offers.commit()
        except BaseException:
            offers.withdraw_all()
            raise
        finally:
            if claim is not None and not offers.may_have_leased:
                await claim.release()
        return [*found.leases]

    async def _poll(self, fetch: Fetch, position: StreamWaiter) -> QueryResults:
        loop, waiter = asyncio.get_running_loop(), fetch.waiter
        until_s = min(loop.time() + fetch.wanted.wait_s, fetch.call.deadline_s - WAIT_MARGIN_S)
        found = QueryResults()
        if loop.time() >= position.current_until_s:
            waiter.ask()
            found = await self._round(fetch, position, frozenset(), first=True)
            if found.is_cut_short and found.postponed and not found.is_final:
                waiter.notify(None)
        while not found.is_final and (left_s := until_s - loop.time()) > 0:
            if not (self.is_ending or fetch.cancel_token.cancelled):
                seeks_leases = found.error and fetch.wanted.attempt is Attempt.RETRY
                await waiter.wait(min(left_s, SHARE_S if seeks_leases else SAFETY_S))
            if self.is_ending or fetch.cancel_token.cancelled:
                return QueryResults()
            if position.renew is not None:
                fetch = fetch._replace(wanted=position.renew(fetch.wanted))
            found = await self._woken_round(fetch, position)
        if found.is_cut_short and not found.is_final:
            # An empty reply must mean that every shard is empty.
            waiter.notify(None)
            found = await self._woken_round(fetch, position)
        waiter.rest()
        return found

    async def _woken_round(self, fetch: Fetch, position: StreamWaiter) -> QueryResults:
        """Query the shards that hints named, and pass unused hints on to other calls."""
        only = fetch.waiter.take()
        unused = fetch.waiter.taken
        try:
            found = await self._round(fetch, position, only)
            # The hint of a silent shard can be dropped, because its probe wakes a call.
            unused = unused - found.answered if found.is_final else unused & found.postponed
            return found
        finally:
            for shard in unused:
                self._notifier.notify(shard, 1)

    async def _round(
        self, fetch: Fetch, position: StreamWaiter, only: frozenset[ShardId], *, first: bool = False
    ) -> QueryResults:
        """Run one round for the call's kind of attempt; raise if no shard answers."""
        shards = await self._health.reachable(fetch.wanted.topics, fetch.call)
        this_round = Round(self._health, self._leasing, fetch, shards, only, first)
        if fetch.wanted.attempt is Attempt.FIRST:
            found = await this_round.first_attempt()
        elif fetch.wanted.attempt is Attempt.RETRY:
            found = await this_round.retried_attempt()
        else:
            found = await this_round.undeclared_attempt()
        has_tried_all = shards.is_single or not (only or found.is_cut_short)
        if found.error and has_tried_all and not (found.answered or found.is_final):
            raise found.error
        position.note(found, shards, only)
        return found
