"""Topology of a master with replicas and Sentinels. The Sentinels are asked for the master.

No single Sentinel is trusted. Each reports a master and its *epoch*, the number of the failover
that promoted it. The newest epoch wins, and the node must confirm with ROLE that it is a master
before it is used. This only finds the node. Keeping a deposed master's replies from reaching
clients is the job of the barrier. In a store with terms, the data nodes have the last word on which
node is the master (leader.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

from redis.asyncio.connection import AbstractConnection

from ddq.errors import DdqError, StoreUnreachable
from ddq.store.connection import Connection, NotSentError, RedisConnection, Reply
from ddq.store.topology.base import Listener, Redirect, Replica, SentinelState
from ddq.store.topology.leader import Terms, ask_term
from ddq.store.topology.master import MasterConnection, NotMasterError, ask_role
from ddq.store.topology.node import Node
from ddq.store.topology.query_connection import QueryConnection
from ddq.store.topology.refresh import GAP_S, Answers, SharedRefresh, ask_all
from ddq.store.topology.retirement import Retirements, is_whole
from ddq.store.topology.sentinel_events import SentinelEvents
from ddq.store.topology.sentinel_report import SentinelReport, ask_sentinel, ask_tilt
from ddq.store.topology.url import StoreUrl

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0
RECHECK_INTERVAL_S = 0.25
PROBE_TIMEOUT_S = 1.0
PROMOTION_TIMEOUT_S = 2.0
PROMOTED_SILENT_MAX_S = 2.5
"""In a failover a Sentinel asks for INFO each second, and a new term can cost it one reply."""
_CREDENTIALS_REJECTED = re.compile(
    "invalid username-password pair|Authentication required|without any password configured"
)


class SentinelTopology:
    """The Topology of a store with Sentinels.

    Args:
        url: a URL of kind "sentinel".
        connect, connect_sentinel: create a connection to a data node or to a Sentinel, without
        checking its role; for tests.
    """

    kind = "sentinel"

    def __init__(
        self,
        url: StoreUrl,
        *,
        connect: Callable[[Node], Connection] | None = None,
        connect_sentinel: Callable[[Node], Connection] | None = None,
    ) -> None:
        self._url, self.username = url, url.access.username
        self._name = url.master_name
        self._connect = connect or (lambda node: RedisConnection(lambda: url.connection_to(node)))
        self._connect_sentinel = connect_sentinel or (
            lambda node: RedisConnection(lambda: url.connection_to_sentinel(node))
        )
        self._sentinels = {
            node: self._connect_sentinel(node)
            for node in dict.fromkeys(map(url.address_map.reach, url.seeds))
        }
        self._retirements = Retirements()
        self.terms = Terms(self._connect)
        self.has_terms = False
        """Whether the store had terms when its master was last found."""
        self._asking = asyncio.Lock()
        self._shared_refresh = SharedRefresh(self._refresh)
        self._listeners: list[Listener] = []
        self.silent_sentinels: Mapping[Node, str] = {}
        """The Sentinels that did not respond to the last query, and why."""
        self._known_nodes: frozenset[Node] = frozenset()
        self._master: Node | None = None
        self._is_backed = True
        """Whether most Sentinels considered the leader up at the last lookup, and none named
        another node. A guard that loses the leader may reach only that Sentinel."""
        self._epoch = -1
        self._doubts = itertools.count(1)
        self._doubt = next(self._doubts)
        """Nonzero while the master must be checked again, and 0 once it is known to be healthy.

        Each failure gets a new number, so that a refresh cannot clear a failure that was reported
        after the refresh began.
        """
        self._wake = asyncio.Event()
        self._events = SentinelEvents(url, on_down=self._wake.set, on_switch=self._on_switch)

    @property
    def master_name(self) -> str:
        """Return the name under which the Sentinels monitor the master."""
        return self._name

    # Finding the master --------------------------------------------------------------------

    async def node_of(self, key: str, deadline_s: float) -> Node:  # noqa: ARG002 - see Topology
        """See Topology.node_of."""
        if self._doubt:
            try:
                await self._shared_refresh.join(deadline_s)
            except StoreUnreachable as error:
                # A call whose deadline passes during a lookup must name the awaited hosts too.
                raise StoreUnreachable(self.terms.with_wait(error.message)) from None
        assert self._master is not None
        return self._master

    def known_node(self, key: str) -> Node | None:  # noqa: ARG002 - see Topology
        """See Topology.known_node."""
        return self._master

    async def masters(self, deadline_s: float) -> tuple[Node, ...]:
        """See Topology.masters."""
        return (await self.node_of("", deadline_s),)

    async def _refresh(self) -> None:
        doubt = self._doubt
        found = await self._find_leader() if self.terms.is_on else None
        if found is None:
            found = await self._find_named() or await self._find_leader()
        if found is None:
            raise StoreUnreachable("the store's terms are being enabled or disabled")
        before, epoch_before, had_terms = self._master, self._epoch, self.has_terms
        (self._master, self._epoch), self.has_terms = found, self.terms.is_on
        if doubt == self._doubt:
            self._doubt = 0
        if before is None:
            return
        if before != self._master and self.has_terms:
            self._tell(before, f"{self._master} leads a newer term")
        elif before != self._master:
            self._tell(before, f"the Sentinels name {self._master} as master")
        elif had_terms != self.has_terms:
            self._tell(before, f"terms were {'disabled' if had_terms else 'enabled'}; reconnecting")
        elif self._epoch != epoch_before and not had_terms:
            self._tell(before, "it lost the master role and has regained it")

    async def _find_leader(self) -> tuple[Node, int] | None:
        """Return the leader and the Sentinels' epoch; None if the store has no terms any more."""
        named, epoch, views = set[Node](), self._epoch, list[SentinelReport]()
        # The Sentinels only add an address, in case the store has moved. So calls that wait for the
        # leader do not wait for a majority of the Sentinels too.
        with contextlib.suppress(StoreUnreachable):
            answers, node, epoch = await self._ask_for_master(needs_majority=False)
            named, views = {node}, _by_run_id(answers)
        survey = await self.terms.find_leader(named)
        if not self.terms.is_on:
            return None
        if survey.leader:
            is_unanimous = {view.master for view in views} == {survey.leader}
            count = sum(not view.is_down for view in views)
            self._is_backed = is_unanimous and self._is_majority(count, views)
            if named and survey.leader not in {self._master, *named}:
                await self._until_promotion_is_seen(survey.leader)
            return survey.leader, epoch
        # A leader whose open connections work may only be rejecting new connections.
        if self._master in survey.reports or named - {self._master}:
            self._raise_doubt()
        raise StoreUnreachable(survey.why_no_leader())

    async def _until_promotion_is_seen(self, leader: Node) -> None:
        """Wait for a coordinated failover, which ends by closing the leader's connections."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + PROMOTION_TIMEOUT_S
        while loop.time() < end_s:
            reports = (await self._ask_sentinels(needs_majority=False)).given.values()
            # A Sentinel that is cut off from the leader must not hold up a process that comes late.
            hearing = (each for each in reports if each.promoted_silent_s < PROMOTED_SILENT_MAX_S)
            if not any(each.is_promoting and leader in each.promoted for each in hearing):
                return
            await asyncio.sleep(GAP_S)
            if not (await self.terms.survey([leader], 1)).leader:
                # The node has handed over meanwhile, so the Sentinel sees no promotion.
                return

    async def _has_terms_elsewhere(
        self, answers: Answers[SentinelReport], *, demoted: bool
    ) -> bool:
        """Look for terms on the replicas, if no master has shown this process a stamp.

        The process may have started while no master responded. Or the Sentinels have promoted a
        node with an empty disk, which the guards demote without an election.
        """
        known = self.terms.stamp
        if known is None or (demoted and not known.store):
            nodes = {each.node for view in answers.given.values() for each in view.replicas}
            # A hung replica must not delay the failover of a store without terms.
            survey = await self.terms.survey(nodes, len(nodes) if known is None else 1)
            # In such a store, a stamp without a running leader may be from a former store's disk.
            if survey.stamp.has_terms and (known is None or survey.leader):
                self.terms.stamp = survey.stamp
        return self.terms.is_on

    async def _find_named(self) -> tuple[Node, int] | None:
        """Return the master that the Sentinels name, and its epoch; None if the store has terms."""
        answers, master, epoch = await self._ask_for_master()
        probe = self._probe(master)
        try:
            while not (await asyncio.wait({probe}, timeout=GAP_S))[0]:
                # The master hangs or is slow. Keep querying the Sentinels, because they may report
                # a new master before the probe times out.
                answers, named, epoch = await self._ask_for_master()
                if named != master:
                    probe.cancel()
                    master, probe = named, self._probe(named)
            await probe
        except NotSentError as error:
            demoted = isinstance(error, NotMasterError)
            if await self._has_terms_elsewhere(answers, demoted=demoted):
                return None
            if demoted or self._doubt or (master, epoch) != (self._master, self._epoch):
                # In all other cases the master is unchanged and its open connections work, so keep
                # using them. It may only be rejecting new connections, as with too many clients.
                self._raise_doubt()
            if demoted and master == self._master:
                self._master = None
                self._tell(master, str(error))
            advice = "if that lasts, run `ddq store check`"
            if _CREDENTIALS_REJECTED.search(str(error)):
                advice = "check the user and password in the store's URL"
            elif self.terms.stamp is None:
                advice += ", or with `ddq node`, `ddq cold-start status`"
            raise StoreUnreachable(
                f"the master that the Sentinels name cannot be used: {error} ({answers}); {advice}"
            ) from error
        finally:
            probe.cancel()
            await asyncio.gather(probe, return_exceptions=True)
        return None if self.terms.is_on else (master, epoch)

    async def _ask_for_master(
        self, *, needs_majority: bool = True
    ) -> tuple[Answers[SentinelReport], Node, int]:
        """Query the Sentinels, and return their reports with the resulting master and epoch.

        Raises:
            StoreUnreachable: see ``_choose``.
        """
        answers = await self._ask_sentinels(needs_majority=needs_majority)
        master, epoch = self._choose(answers)
        return answers, master, epoch

    def _no_report(self, answers: Answers[SentinelReport]) -> StoreUnreachable:
        problem = f"no Sentinel names the master {self._name!r} ({answers})"
        if _CREDENTIALS_REJECTED.search(problem):
            problem += "; check sentinel_username and sentinel_password in the store's URL"
        return StoreUnreachable(f"cannot find the store: {problem}")

    def _choose(self, answers: Answers[SentinelReport]) -> tuple[Node, int]:
        """Return the master that the Sentinels report with the newest epoch, and that epoch.

        Raises:
            StoreUnreachable: no Sentinel reports a master, the reports are tied, or they are older
                than the epoch that is already known.
        """
        views = _by_run_id(answers)
        if not views:
            raise self._no_report(answers)
        epoch = max(view.epoch for view in views)
        votes = Counter(view.master for view in views if view.epoch == epoch).most_common()
        master, count = votes[0]
        if len(votes) > 1 and votes[1][1] == count:
            raise StoreUnreachable(
                f"the Sentinels name different nodes as master {self._name!r} ({answers}); look at "
                "SENTINEL MASTER on each"
            )
        if epoch < self._epoch and not self._is_majority(count, views):
            # The Sentinels with the newer epoch are unreachable. An older epoch is accepted only
            # from a majority, which means that the Sentinels were set up again from scratch.
            raise StoreUnreachable(
                "the reachable Sentinels have an outdated configuration, older than epoch "
                f"{self._epoch} ({answers})"
            )
        return master, epoch

    def _is_majority(self, count: int, views: Sequence[SentinelReport]) -> bool:
        """Return whether ``count`` is a majority of all Sentinels, including unreachable ones.

        This counts Sentinels, not addresses: a Sentinel that the URL lists by host name is also
        known by its IP address.
        """
        known = (len(self._url.seeds), *(view.settings.sentinels_count for view in views))
        return count > max(known) // 2

    def _probe(self, node: Node) -> asyncio.Task[None]:
        """Start a task that checks the node's role on a new connection, which a hung node fails."""

        async def probe() -> None:
            connection = QueryConnection(self._connect(node))
            try:
                try:
                    await ask_role(connection, node, PROBE_TIMEOUT_S)
                except NotMasterError:
                    with contextlib.suppress(NotSentError):
                        if (stamp := (await ask_term(connection)).stamp).has_terms:
                            self.terms.stamp = stamp
                    raise
                self.terms.stamp = (await ask_term(connection)).stamp
            finally:
                await connection.close()

        return asyncio.create_task(probe(), name=f"ddq role of {node}")

    def _raise_doubt(self) -> None:
        self._doubt = next(self._doubts)

    def look_at(self, node: Node) -> Connection:
        """See Topology.look_at."""
        return self._connect(node)

    def suspect(self, node: Node, error: BaseException | str) -> None:
        """See Topology.suspect."""
        if node == self._master:
            if not self._doubt:
                # Log only the first failure, not every request that hits it.
                log.info(
                    "looking for the store's master again after an error from %(node)s: %(error)s",
                    {"node": node, "error": error or type(error).__name__},
                )
            self._raise_doubt()
            self._wake.set()

    def redirected(self, source: Node, reply: Reply) -> Redirect | None:  # noqa: ARG002
        """See Topology.redirected."""
        return None

    def on_change(self, listener: Listener) -> None:
        """See Topology.on_change."""
        self._listeners.append(listener)

    def _tell(self, node: Node, reason: str) -> None:
        log.warning(
            "store node %(node)s is not the master any more: %(reason)s",
            {"node": node, "reason": reason},
        )
        for listener in self._listeners:
            listener(node, reason)

    # Querying the Sentinels ----------------------------------------------------------------

    async def _ask_sentinels(self, *, needs_majority: bool = True) -> Answers[SentinelReport]:
        # The lock is needed because each Sentinel's connection handles one query at a time.
        async with self._asking:
            answers = await ask_all(
                {node: self._ask(node) for node in self._sentinels},
                enough_count=len(self._sentinels) // 2 + 1 if needs_majority else 1,
            )
            self.silent_sentinels = answers.failures
            if answers.given:
                views = answers.given.values()
                others = [
                    self._url.address_map.reach(node) for view in views for node in view.others
                ]
                count = len(_by_run_id(answers))
                self._retirements.update(
                    set(map(str, others)),
                    set(map(str, answers.given)),
                    is_complete=is_whole(count, [len(view.others) + 1 for view in views]),
                )
                if count == 1:
                    # A Sentinel lists only its peers, so keep the single Sentinel that responded.
                    others += answers.given
                await self._know_sentinels(others)
                self._known_nodes = frozenset(
                    {view.master for view in views}
                    | {replica.node for view in views for replica in view.replicas}
                )
        return answers

    def _ask(self, sentinel: Node) -> Callable[[], Awaitable[SentinelReport]]:
        connection = self._sentinels[sentinel]
        return lambda: ask_sentinel(connection, sentinel, self._name)

    async def _know_sentinels(self, others: Iterable[Node]) -> None:
        """Keep connections to ``others`` (mapped addresses) and the URL's unretired Sentinels."""
        nodes = (*map(self._url.address_map.reach, self._url.seeds), *others)
        known = dict.fromkeys(at for at in nodes if str(at) not in self._retirements.retired)
        for node in self._sentinels.keys() - known.keys():
            await self._sentinels.pop(node).close()
        for node in known.keys() - self._sentinels.keys():
            self._sentinels[node] = self._connect_sentinel(node)

    async def sentinel_settings(self, deadline_s: float) -> tuple[SentinelState, ...]:
        """See Topology.sentinel_settings."""
        views = await self._views(deadline_s)
        return tuple(view.settings for view in views)

    async def tilted_sentinels(self, deadline_s: float) -> list[Node]:
        """Return the Sentinels that report TILT mode by the deadline."""
        try:
            async with asyncio.timeout_at(deadline_s), self._asking:
                answers = await ask_all(
                    {node: partial(ask_tilt, each) for node, each in self._sentinels.items()},
                    enough_count=len(self._sentinels) // 2 + 1,
                )
        except TimeoutError:
            return []
        by_process = {run_id: node for node, run_id in sorted(answers.given.items()) if run_id}
        return list(by_process.values())

    async def replicas(self, master: Node, deadline_s: float) -> tuple[Replica, ...]:
        """See Topology.replicas."""
        views = [view for view in await self._views(deadline_s) if view.master == master]
        if not views and self.terms.is_on:
            connection = QueryConnection(self._connect(master))
            try:
                role = await ask_role(connection, master, PROBE_TIMEOUT_S)
            except NotSentError as error:
                raise StoreUnreachable(f"cannot list the replicas of {master}: {error}") from error
            finally:
                await connection.close()
            attached = {Node(host.decode(), int(port)) for host, port, _ in role[2]}
            return tuple(
                Replica(at, at in attached) for at in sorted(self.terms.members - {master})
            )
        if not views:
            raise StoreUnreachable(
                f"cannot list the replicas of {master}: no Sentinel names it as master "
                f"{self._name!r}"
            )
        return max(views, key=lambda view: view.epoch).replicas

    async def _views(self, deadline_s: float) -> list[SentinelReport]:
        try:
            async with asyncio.timeout_at(deadline_s):
                answers = await self._ask_sentinels()
        except TimeoutError:
            raise StoreUnreachable("no Sentinel answered before the deadline") from None
        if not answers.given:
            raise self._no_report(answers)
        return _by_run_id(answers)

    def known_replicas(self, master: Node) -> frozenset[Node]:
        """See Topology.known_replicas."""
        return self._known_nodes - {master}

    # Connections ---------------------------------------------------------------------------

    def connect(self, node: Node) -> Connection:
        """See Topology.connect."""
        return MasterConnection(self._connect(node), node)

    async def subscriber(self, deadline_s: float) -> AbstractConnection:
        """See Topology.subscriber."""
        return self._url.connection_to(await self.node_of("", deadline_s))

    async def watch_hints(self, on_loss: Callable[[], None]) -> None:  # noqa: ARG002
        """See Topology.watch_hints. Never returns: the master publishes its hints directly."""
        await asyncio.Event().wait()

    # Watching ------------------------------------------------------------------------------

    async def run(self) -> None:
        """See Topology.run."""
        ears: dict[Node, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                well = await self._check()
                for node in ears.keys() - self._sentinels.keys():
                    ears.pop(node).cancel()
                for node in self._sentinels.keys() - ears.keys():
                    listen = self._events.listen(node)
                    ears[node] = group.create_task(listen, name=f"ddq sentinel {node}")
                try:
                    async with asyncio.timeout(self._interval_s() if well else RECHECK_INTERVAL_S):
                        await self._wake.wait()
                except TimeoutError:
                    pass

    def _interval_s(self) -> float:
        """Return the time until the next routine check of the master."""
        if self.has_terms and not self._is_backed:
            # The guards may replace this leader without an election, and no event would say so.
            return RECHECK_INTERVAL_S
        return CHECK_INTERVAL_S

    async def _check(self) -> bool:
        try:
            await self._shared_refresh.join(asyncio.get_running_loop().time() + CHECK_INTERVAL_S)
        except DdqError as error:
            log.info("cannot find the store's master: %(error)s", {"error": error})
            return False
        return not self._doubt

    def _on_switch(self, message: str) -> None:
        if self._master is not None:
            self.suspect(self._master, f"a Sentinel announced a failover: {message}")

    async def close(self) -> None:
        """See Topology.close."""
        await self._shared_refresh.close()
        # Iterate over a copy, because a running query may change the dict meanwhile.
        for connection in list(self._sentinels.values()):
            await connection.close()


def _by_run_id(answers: Answers[SentinelReport]) -> list[SentinelReport]:
    """Return one report per Sentinel, since a Sentinel may be known by two addresses."""
    return list({view.run_id: view for view in answers.given.values()}.values())
