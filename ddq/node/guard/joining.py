"""Makes a starting data node safe to open, and runs its guard.

Each node starts as a replica of no node, and without a promise, so it joins only through a new
term. The promise on its disk could be that of an older disk image, and would let the node form a
majority with a deposed leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from ddq.node.guard.access import Access
from ddq.node.guard.change import DETACH, STAMP, seal, start_settings
from ddq.node.guard.first_sync import watch_first_sync
from ddq.node.guard.guard import Guard
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer, guard_name
from ddq.node.guard.plan import ELECTION_S
from ddq.node.guard.self_check import SelfCheck
from ddq.node.guard.state import READ_COPY, term_of
from ddq.node.local.config import Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.store.runtime.server_words import quoted
from ddq.store.schema.keys import TERM
from ddq.store.term import Stamp

_NO_PROCESS = "-"
"""A run id that no process has. An empty id would mark the member as a newcomer."""

_log = logging.getLogger(__name__)


async def read_stamp(server: HiddenServer) -> Stamp:
    """Return the stamp of the loaded data, or its copy if database 0 was flushed."""
    fields = await server.call("HGETALL", TERM)
    words = [word for pair in fields.items() for word in pair]
    return Stamp.parse(words or await server.call("EVAL", READ_COPY, 1, TERM))


def about_nodes_without_terms(group: Group) -> str | None:
    """Return why no node may open its port beside a running store without terms; or None.

    The Sentinels could promote that node, and its guard would lock out that store's replicas.
    """
    running = [at for at, node in group.nodes.items() if node.promise is None]
    if not running or group.is_working:
        return None
    return (
        f"the store runs without terms on {', '.join(running)}. Stop all data nodes, and start "
        "them with this version of `ddq node`. To avoid that pause, run all nodes with ddq 0.10, "
        "and run its `ddq terms enable` before the upgrade"
    )


@dataclass(slots=True)
class Joining:
    """One start of a data node.

    Attributes:
        peers: all data nodes as ``--peers`` lists them, including this node.
        stored_promise: the promise in the data folder, or 0; see ``start_settings``.
        forced: see Guard.
        problem: why this node cannot start without an operator.
    """

    own: str
    peers: Collection[str]
    data: Path
    directives: Directives
    access: Access
    stored_promise: int = 0
    forced: bool = False
    problem: str | None = field(default=None, init=False)

    @property
    def config_lines(self) -> list[str]:
        """Return the lines of ``node.conf`` with which the node opens its port."""
        return [f"{name} {quoted(value)}" for name, value in self._settings().items()]

    def _settings(self) -> dict[str, str]:
        return start_settings(self.stored_promise, self.directives.password)

    async def stamp_first(self, server: HiddenServer, last: Stamp | None = None) -> None:
        """Give the store terms, with this node as the furthest.

        The stamp lists no process, so the guards see a store whose nodes have all restarted.

        Args:
            last: the highest stamp that the nodes have from disabled or requested terms.
        """
        last = last or Stamp()
        stamp = Stamp(
            term=last.term,
            count=last.count + 1,
            members=dict.fromkeys(sorted(self.peers), _NO_PROCESS),
            store=last.store or secrets.token_hex(8),
        )
        await server.write("EVAL", STAMP, 1, TERM, *stamp.words())

    async def until_joinable(self) -> None:
        """Wait while the store runs without terms, or while the Sentinels can replace this node.

        Clients that follow the Sentinels would otherwise wait for this node's full synchronization.
        """
        loop, log = asyncio.get_running_loop(), WaitLog()
        began_s = loop.time()
        with contextlib.closing(Observer(self.access, self.peers)) as others:
            while True:
                group, choice = await others.observe()
                self.problem = about_nodes_without_terms(group)
                # An operator's choice must not outlast the writes of a running store.
                self.forced &= not self.problem
                is_late = loop.time() > began_s + choice.down_after_s + ELECTION_S
                is_awaited = self.forced or choice.named != self.own or group.awaited
                if not self.problem and (is_awaited or is_late):
                    return
                log.waiting(self.problem or "the Sentinels still name this node as master")
                await asyncio.sleep(ASK_INTERVAL_S)

    async def prepare(self, server: HiddenServer) -> None:
        """Make the server safe to open, whatever its configuration files say."""
        await server.call("CONFIG", "SET", *(w for pair in self._settings().items() for w in pair))
        await server.call(*DETACH)
        await server.call(*seal(self.access.replication_user))
        # ACL SAVE may have stored a term's user, which must end with the leader's process.
        for name in await server.call("ACL", "USERS"):
            if term_of(name.decode(errors="replace")) is not None:
                await server.call("ACL", "DELUSER", name)
        _log.info("starting as a replica of the term's leader, once a guard has admitted this node")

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
            group.create_task(watch_first_sync(self.access, self.own, self.data))
