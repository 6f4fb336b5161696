"""The part that terms have in a node's start.

A node with a promise needs no comparison before its port opens. It starts as a replica of no node,
and the guards admit it to a term. A node without a promise first asks whether the store has terms.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

import redis.exceptions

from ddq.node.decision import Follow
from ddq.node.local.config import Directives, quoted
from ddq.node.local.hidden import HiddenServer
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.node.terms.access import Access, RejectedError
from ddq.node.terms.change import DETACH, NOWHERE, promise_settings, seal
from ddq.node.terms.first_sync import watch_first_sync
from ddq.node.terms.guard import Guard
from ddq.node.terms.link import Link, LinkError
from ddq.node.terms.observer import FOREIGN, Observer, guard_name
from ddq.node.terms.plan import ELECTION_S
from ddq.node.terms.self_check import SelfCheck
from ddq.node.terms.settings import obstacles
from ddq.node.terms.state import read_state, term_of
from ddq.store.schema.keys import TERM
from ddq.store.term import Stamp, is_majority

_LOAD_POLL_S = 0.02

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Joining:
    """One start of a data node.

    Attributes:
        peers: all data nodes as ``--peers`` lists them, including this node.
        promise: None until the store is known to use terms.
        for_new_store: whether a store that this node bootstraps gets terms.
        forced: see Guard.
        problem: why this node cannot start without an operator.
    """

    own: str
    peers: Collection[str]
    data: Path
    directives: Directives
    access: Access
    promise: int | None
    for_new_store: bool = True
    forced: bool = False
    problem: str | None = field(default=None, init=False)

    @property
    def config_lines(self) -> list[str]:
        """Return the lines that keep the promise in a regenerated ``node.conf``."""
        return [f"{name} {quoted(value)}" for name, value in self._settings().items()]

    def _settings(self) -> dict[str, str]:
        if self.promise is None:
            return {}
        return promise_settings(self.promise, self.directives.password)

    async def until_joinable(self, server: HiddenServer, may_discard: Callable[[], bool]) -> Follow:
        """Wait until the data is loaded and the store has terms, and return the node's role.

        Args:
            may_discard: returns whether data without a stamp is empty or known to be obsolete.
        """
        while not await server.info():  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(_LOAD_POLL_S)
        has_stamp = False
        # The server may have begun to load a master's data.
        with contextlib.suppress(redis.exceptions.RedisError):
            has_stamp = bool(await server.call("HGET", TERM, "members"))
        if self.promise is None:
            with contextlib.closing(Observer(self.access, self.peers)) as others:
                while not ((has_stamp or may_discard()) and (await others.observe())[0].has_terms):  # noqa: ASYNC110
                    await asyncio.sleep(ASK_INTERVAL_S)
        if not self.forced:
            await self._until_replaced(has_stamp=has_stamp)
        self.promise = self.promise or 0
        return Follow(NOWHERE)

    async def _until_replaced(self, *, has_stamp: bool) -> None:
        """Give the Sentinels time to replace this node, if they name it and the others can go on.

        Clients that follow the Sentinels would otherwise wait for this node's full synchronization.
        """
        loop, log = asyncio.get_running_loop(), WaitLog()
        began_s = loop.time()
        with contextlib.closing(Observer(self.access, self.peers)) as others:
            while True:
                group, choice = await others.observe()
                running = [
                    at
                    for at, node in group.nodes.items()
                    if node.has_data_without_terms and node.promise is None
                ]
                if has_stamp and not group.stamp.store and is_majority(running, self.peers):
                    await self._stay_closed()
                is_late = loop.time() > began_s + choice.down_after_s + ELECTION_S
                if choice.named != self.own or group.awaited or is_late:
                    return
                log.waiting("the Sentinels still name this node as master")
                await asyncio.sleep(ASK_INTERVAL_S)

    async def _stay_closed(self) -> NoReturn:
        """Wait for an operator, since servers would take this node's stamp for their store's."""
        self.problem = f"most data nodes have no terms, so this node {FOREIGN}"
        log = WaitLog()
        while True:
            log.waiting(self.problem)
            await asyncio.sleep(ASK_INTERVAL_S)

    async def prepare(self, server: HiddenServer) -> None:
        """Make a server with a promise safe to open, whatever its configuration files say."""
        await server.call("CONFIG", "SET", *(w for pair in self._settings().items() for w in pair))
        await server.call(*DETACH)
        await server.call(*seal(self.access.replication_user))
        # ACL SAVE may have stored a term's user, which must end with the leader's process.
        for name in await server.call("ACL", "USERS"):
            if term_of(name.decode(errors="replace")) is not None:
                await server.call("ACL", "DELUSER", name)
        _log.info("starting as a replica of the term's leader, once a guard has admitted this node")

    async def request_terms(self, server: HiddenServer) -> None:
        """Ask the guards of a new store to start its first term once all nodes are in sync."""
        if self.for_new_store and not obstacles(self.directives, self.peers):
            await server.write("HSET", TERM, "enabled", 1, "store", secrets.token_hex(8))

    async def check(self) -> bool:
        """Log what keeps this running node from using terms; return whether it needs a guard."""
        remedies, is_enabled = obstacles(self.directives, self.peers), False
        if not remedies:
            try:
                with contextlib.closing(await self.access.to_node(self.own)) as link:
                    is_enabled = bool(Stamp.parse(*await link.send(("HGETALL", TERM))).enabled)
                    if self.promise is None and not is_enabled:
                        await self._warn_if_sealed(link)
            except RejectedError as error:
                remedies.append(f"let the guard in: this node {error}")
            except LinkError:
                # Another guard has begun a term.
                is_enabled = True
        if self.promise is not None and remedies:
            _log.warning(
                "this data node has an unsafe setting: its store uses terms, so %(remedy)s",
                {"remedy": "; ".join(remedies)},
            )
        elif self.promise is None and not is_enabled:
            _log.warning(
                "this store has no terms, so QUORUM can lose confirmed writes in some failovers; "
                "%(remedy)s",
                {"remedy": "; ".join([*remedies, "run `ddq terms enable`"])},
            )
        return self.promise is not None or not remedies

    async def _warn_if_sealed(self, link: Link) -> None:
        user = self.access.replication_user
        if (await read_state(self.own, link, replication_user=user)).is_sealed:
            _log.warning(
                "this data node has an unsafe setting: no node can replicate from it as %(user)s. "
                "ACL SAVE on a store with terms has that effect; run "
                "`ACL SETUSER %(user)s +psync +sync` and `ACL SAVE` on this node",
                {"user": user},
            )

    async def guard(self, is_first: bool) -> None:
        """Guard this node until cancelled. ``is_first`` is false for a restarted guard."""
        self.access.recall()
        self.access.client_name = guard_name(self.own, self.peers)
        check = SelfCheck(self.access.to_node, self.own, self.data)
        guard = Guard(
            Observer(self.access, self.peers, self.own),
            forced=self.forced and is_first,
            is_disk_slow=lambda: check.is_disk_slow,
        )
        async with asyncio.TaskGroup() as group:
            group.create_task(guard.run())
            group.create_task(check.run())
            if self.promise is not None:
                group.create_task(watch_first_sync(self.access, self.own, self.data))
