"""Sends batches of scripts on one connection, and confirms them once every data node has them.

This is the rule for a store without terms. A majority is not enough there, because nothing keeps
the Sentinels, the Cluster or a provider from promoting a replica outside of that majority.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet

from ddq.store.barrier import WAYS_OUT, Answer, DataNodes
from ddq.store.connection import Connection
from ddq.store.pipeline.barrier_wait import BarrierWait
from ddq.store.pipeline.sending import (
    RETRY_S,
    Check,
    DemotedError,
    PendingRequest,
    Sender,
    Sent,
    Sources,
    describe_strays,
    exchange,
    listed,
    read_barrier,
    wait_commands,
)
from ddq.store.topology import Node
from ddq.store.topology.info import INFO_REPLICATION, info_fields, replica_lags_s

SILENT_S = 2
"""A replica reports once a second, so a replica with this lag has missed a report."""


class EveryNodeSender(Sender):
    """Owns one connection to a master, which may have no replicas.

    A barrier without a batch writes nothing: WAIT then waits for the connection's last write again.

    Args:
        known_replicas: returns the replicas that the Sentinels or the Cluster list, also those that
            are down. They are only used in messages.
    """

    def __init__(
        self,
        connection: Connection,
        timeout_s: float,
        nodes: DataNodes,
        master: Node,
        *,
        fsync: bool = False,
        check: Check | None = None,
        known_replicas: Callable[[], AbstractSet[Node]] = frozenset,
    ) -> None:
        super().__init__(connection, timeout_s, fsync=fsync, check=check)
        self._nodes, self._master = nodes, master
        self._known_replicas = known_replicas
        self._wait = BarrierWait(timeout_s)
        self.forget_barriers()

    def forget_barriers(self) -> None:
        """See Sender.forget_barriers."""
        self.is_stalled, self.unconfirmed_because = False, ""
        self._last: Answer | None = None
        self._written: Answer | None = None
        """The result of the barrier that followed the last write."""
        self._replication_id: str | None = None
        self._seen: AbstractSet[tuple[str, int]] = frozenset()
        """The replicas at the last confirmed barrier."""

    async def send(
        self, batch: Sequence[PendingRequest], *, sources: Sources = Sources.NONE
    ) -> Sent:
        """See Sender.send."""
        nodes, fsync, last = self._nodes, self._fsync, self._last
        wanted_count = self._needed_count(last)
        if not (wanted_count or fsync):
            return await super().send(batch, sources=sources)
        loop = asyncio.get_running_loop()
        sent_s = loop.time()
        self.retry_s = sent_s + RETRY_S
        # The first wait is short, so that a caller with a short deadline learns the cause.
        wait_s = min(RETRY_S, self._wait.wait_s) if batch else self._wait.wait_s
        is_shared = last is not None and last.has_shared_address
        barrier = wait_commands(wanted_count, wait_s, fsync=fsync, has_shared_address=is_shared)
        if wanted_count:
            barrier.append(INFO_REPLICATION)
        timeout_s = self._wait.timeout_s(wait_s)
        replies = await exchange(self._connection, batch, sources, barrier, timeout_s)
        info = info_fields(replies.pop()) if wanted_count else {}
        own = replies[: len(batch)]
        has_written = not all(isinstance(reply, Exception) for reply in own)
        written = None if has_written else self._written
        answer = read_barrier(
            replies,
            own,
            fsync=fsync,
            unique_addresses=bool(nodes.addresses),
            before=written and written.before,
        )
        replication_id = info.get("master_replid", "")
        if self._replication_id not in {None, replication_id}:
            # A demoted node keeps its idle connections. Once it is promoted again, WAIT counts the
            # replicas that have passed the offset of a write which the node has discarded.
            raise DemotedError("the store node has begun a new replication history", own)
        self._last, self._replication_id = answer, replication_id
        self._written = answer if has_written else written
        strays = nodes.unconfigured(answer.attached)
        # WAIT returns only a count, which an unlisted replica would raise.
        confirmed = not strays and answer.acked_count >= self._needed_count(answer)
        # Before the first write, WAIT has nothing to wait for, and its count says little.
        self.is_stalled = not confirmed and self._written is not None
        if confirmed:
            self._seen = answer.attached
            self._wait.note_confirmed(loop.time() - sent_s)
        elif not strays:
            self._wait.note_too_few(replies[-1], self._needed_count(answer))
        if strays:
            self.unconfirmed_because = describe_strays(strays)
        elif self.is_stalled or not has_written:
            self.unconfirmed_because = self._describe_missing(answer, replica_lags_s(info))
        else:
            self.unconfirmed_because = ""
        return Sent(own, answer.acked_count, confirmed=confirmed)

    def _needed_count(self, answer: Answer | None) -> int:
        """Return how many replicas must have a write. An extra replica may be promoted too."""
        if answer is not None and self._nodes.has_extra(len(answer.attached)):
            return len(answer.attached)
        return self._nodes.replicas_count

    def _describe_missing(self, answer: Answer, lags_s: dict[Node, int]) -> str:
        """Return which nodes keep writes from being confirmed, or an empty string."""
        causes = []
        if (count := self._nodes.replicas_count - len(answer.attached)) > 0:
            known = self._nodes.addresses or {(at.host, at.port) for at in self._known_replicas()}
            present = {*answer.attached, (self._master.host, self._master.port)}
            absent = DataNodes(addresses=present).unconfigured(known or self._seen)
            which = listed(absent) if len(absent) == count else f"{count} of {self._nodes.count}"
            if len(absent) > count:
                which = f"{count} of {listed(absent)}"
            causes.append(f"not replicating from {self._master}: {which}")
        late = {(at.host, at.port) for at, lag_s in lags_s.items() if lag_s >= SILENT_S}
        if late := late | (answer.behind if self.is_stalled else set()):
            causes.append(f"silent or lagging: {listed(late)}")
        if not causes and self.is_stalled and self._fsync:
            return (
                "a data node lags, or does not have the write on its disk yet, as after a full "
                "sync; if that lasts, run `ddq store check`"
            )
        if not causes and not self.is_stalled:
            return ""
        cause = "; ".join(causes) or "a replica is lagging"
        return f"without terms, a write needs every data node ({cause}); {WAYS_OUT}"
