"""A guard's loop: observes the store, and takes each planned action when its turn has come.

Every guard plans the same actions. The guard of the named node acts first, and the others follow at
intervals, so a dead or paused guard only delays an action.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from dataclasses import replace
from math import inf
from typing import NoReturn

from ddq.node.guard.advice import problem
from ddq.node.guard.change import ChangeError, TermChange
from ddq.node.guard.choice import Choice
from ddq.node.guard.copies import slow_receivers
from ddq.node.guard.link import QUERY_TIMEOUT_S, LinkError, checked
from ddq.node.guard.membership import Group
from ddq.node.guard.monitoring import monitor
from ddq.node.guard.observer import Observer, unguarded
from ddq.node.guard.plan import UNBLOCKED_AFTER_S, Action, Change, Failover, Monitor, Repair, plan
from ddq.node.guard.state import NodeState
from ddq.node.guard.step_down import detach_for_failover, step_down, step_down_for_failover
from ddq.node.guard.trial import Trial
from ddq.store.sickness import BLOCKED_SUFFIX
from ddq.store.term import is_majority

CALM_INTERVAL_S = 0.5
BUSY_INTERVAL_S = 0.1
TURN_S = 0.7
"""The interval between the turns of two guards. A term change usually takes a tenth of that."""
CHANGE_ROUNDS_COUNT = 15
"""A term change takes at most about as long as this many observations of the store.

On slow hosts a turn lasts that long too. Otherwise each guard would interrupt the others' changes,
and writes would wait until a change happened to get through.
"""
BACKOFF_MAX_S = 2.0
WORKING_BACKOFF_MAX_S = 10.0
"""The longest pause before an action is repeated on a store that confirms writes without it."""
REPORT_AFTER_S = 3.0
REMIND_INTERVAL_S = 30.0
_RETRIED = "a new term is needed, because %(why)s, and will be retried: %(error)s"

_log = logging.getLogger(__name__)


class Guard:
    """The guard of the node ``observer.own``.

    Args:
        forced: make that node the leader, whichever nodes are missing or further, and admit the
            nodes that start later until they form a majority.
        is_disk_slow: returns the last result of that node's self-check.
    """

    def __init__(
        self,
        observer: Observer,
        *,
        forced: bool = False,
        is_disk_slow: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_disk_slow = is_disk_slow
        self._silent: set[str | None] = set()
        self._fell_silent_s: dict[str | None, float] = {}
        self._own_silent_s = -inf
        self._slow_receivers: set[str] = set()
        self._promoting_since_s = inf
        self._observer, self._forced = observer, forced
        self._forced_term: int | None = None
        """The term that this guard has forced on a minority."""
        self._planned_s: dict[str, float] = {}
        self._attempts: Counter[str] = Counter()
        self._was_blocked = False
        self._trial = Trial()
        self._promise = 0
        self._problem: str | None = None
        self._report_s = 0.0

    async def run(self) -> NoReturn:
        """Guard the store until cancelled."""
        try:
            while True:
                pause_s = await self.step()
                await asyncio.sleep(pause_s)
        finally:
            self._observer.close()

    async def step(self) -> float:
        """Observe the store once, take the actions that are due, and return the pause to make."""
        observer, clock = self._observer, asyncio.get_running_loop().time
        began_s = clock()
        group, choice = await observer.observe()
        group, choice = self._with_memory(group, clock()), self._with_age(choice, clock())
        turn_s = max(TURN_S, CHANGE_ROUNDS_COUNT * (clock() - began_s))
        await self._announce(group)
        self._report(problem(observer, group, choice))
        if observer.own in group.foreign or observer.own not in group.members:
            return CALM_INTERVAL_S
        actions = plan(group, choice, observer.access.replication_user)
        if (self._forced or self._has_latecomer(group)) and not group.runs_without_terms:
            actions = [
                Change("this node was started with --force-master", observer.own, forced=True)
            ]
        for action in self._due(actions, group, turn_s * self._turn(group, choice)):
            self._attempts[action.why] += 1
            del self._planned_s[action.why]
            if isinstance(action, Repair):
                await self._repair(action, group)
            elif isinstance(action, Monitor):
                await self._monitor(action, group)
            elif await self._replace_term(action, group):
                break
        if self._is_disk_slow():
            # A calm pause would hide half a second of each sync, so no query might time out.
            return BUSY_INTERVAL_S
        expects_change = choice.is_promoting or (group.stamp.has_terms and not group.is_working)
        is_stuck = bool(group.awaited) or any(self._attempts[each.why] > 1 for each in actions)
        return BUSY_INTERVAL_S if (actions or expects_change) and not is_stuck else CALM_INTERVAL_S

    def _with_memory(self, group: Group, now_s: float) -> Group:
        """Add to a group which of its nodes have lately failed to respond in time."""
        own = self._observer.own
        silent = {own, *group.members} - {*group.nodes, *group.loading}
        self._fell_silent_s |= dict.fromkeys(silent - self._silent, now_s)
        self._silent = silent
        if own in silent:
            self._own_silent_s = now_s
        is_blocked = self._is_disk_slow() and now_s < self._own_silent_s + UNBLOCKED_AFTER_S
        missed_s = {
            at: 0.0 if at in silent else now_s - self._fell_silent_s.get(at, -inf)
            for at in group.members
        }
        slow = self._slow_receivers = slow_receivers(group, self._slow_receivers)
        blocked = own if is_blocked else None
        return replace(group, blocked=blocked, missed_s=missed_s, slow_receivers=slow)

    def _with_age(self, choice: Choice, now_s: float) -> Choice:
        """Add to a choice for how long a Sentinel has been promoting a node."""
        since_s = min(self._promoting_since_s, now_s) if choice.is_promoting else inf
        self._promoting_since_s = since_s
        return replace(choice, promoting_s=max(0.0, now_s - since_s))

    async def _announce(self, group: Group) -> None:
        """Show on the other nodes that this node is blocked, since it takes no report itself."""
        if group.blocked or self._was_blocked:
            name = self._observer.access.client_name + (BLOCKED_SUFFIX if group.blocked else "")
            for at in sorted(group.nodes.keys() - {self._observer.own}):
                with suppress(LinkError):
                    await group.nodes[at].link.send(
                        ("CLIENT", "SETNAME", name), timeout_s=QUERY_TIMEOUT_S
                    )
        self._was_blocked = bool(group.blocked)

    def _has_latecomer(self, group: Group) -> bool:
        if group.leader is None or group.stamp.term != self._forced_term:
            return False
        return any(not group.stamp.lists(node.run_id) for node in group.nodes.values())

    def _due(self, actions: list[Action], group: Group, delay_s: float) -> list[Action]:
        now_s = asyncio.get_running_loop().time()
        promise = max((node.promise or 0 for node in group.nodes.values()), default=0)
        if promise != self._promise:
            # A guard is at work, and gets its time to finish.
            self._promise, self._planned_s = promise, {}
        self._planned_s = {each.why: self._planned_s.get(each.why, now_s) for each in actions}
        if not actions and group.is_working:
            self._attempts.clear()
            if group.leader and group.is_whole(group.leader.address):
                self._trial.failures.clear()
        limit_s = WORKING_BACKOFF_MAX_S if group.is_working else BACKOFF_MAX_S

        def due_s(action: Action) -> float:
            backoff_s = min(limit_s, BUSY_INTERVAL_S * self._attempts[action.why] ** 2)
            return self._planned_s[action.why] + action.patience_s + delay_s + backoff_s

        return [action for action in actions if now_s >= due_s(action)]

    def _turn(self, group: Group, choice: Choice) -> int:
        own = self._observer.own
        assert own is not None
        return sorted({own, *group.nodes}, key=lambda at: (at != choice.named, at)).index(own)

    async def _has_guards(self, group: Group) -> bool:
        """Return False for a first term that lacks guards."""
        if not group.stamp.members and not self._forced:
            # A first term takes its members from --peers, which are outdated on a replaced host.
            return is_majority(group.members.keys() - await unguarded(group), group.members)
        return True

    async def _replace_term(self, action: Change | Failover, group: Group) -> bool:
        """Take an action that ends the term, if the next term can start; return whether it did."""
        if not await self._has_guards(group):
            return False
        is_forced = isinstance(action, Change) and action.forced
        can_wait = isinstance(action, Failover) or bool(action.joining)
        try:
            sick = () if is_forced else await self._trial.run(group, can_wait=can_wait)
        except ChangeError as error:
            _log.warning(_RETRIED, {"why": action.why, "error": error})
            return False
        if isinstance(action, Failover):
            await self._fail_over(action, group)
        else:
            await self._change(action, group, sick)
        return True

    async def _change(self, change: Change, group: Group, sick: Collection[str]) -> None:
        observer = self._observer
        attempt = TermChange(
            observer.peers,
            observer.own,
            observer.access.replication_user,
            change.wanted,
            hands_over=change.hands_over,
            forced=change.forced,
            imposed=self._forced,
            sick=sick,
            can_wait=bool(change.joining),
        )
        if master := _outgoing_master(change, group):
            await step_down(master)
        try:
            term, leader = await attempt.run(group.nodes.values())
        except ChangeError as error:
            _log.warning(_RETRIED, {"why": change.why, "error": error})
        else:
            is_minority = not is_majority(group.nodes, group.members)
            self._forced, self._forced_term = False, term if is_minority else None
            _log.info(
                "started term %(term)d with the leader %(leader)s, because %(why)s",
                {"term": term, "leader": leader, "why": change.why},
            )

    async def _repair(self, repair: Repair, group: Group) -> None:
        fields = {"node": repair.node, "why": repair.why}
        try:
            checked(await group.nodes[repair.node].link.send(*repair.commands))
        except LinkError as error:
            _log.warning("%(why)s, but %(node)s %(error)s", {**fields, "error": error})
        else:
            _log.info("reconfigured %(node)s, because %(why)s", fields)

    async def _monitor(self, action: Monitor, group: Group) -> None:
        assert group.leader is not None
        fields = {"why": action.why, "leader": group.leader.address}
        try:
            await monitor(self._observer.access, action.sentinel, action.lost, fields["leader"])
        except LinkError as error:
            _log.warning("%(why)s, but it %(error)s", {**fields, "error": error})
        else:
            _log.info("had a Sentinel monitor %(leader)s, because %(why)s", fields)

    async def _fail_over(self, failover: Failover, group: Group) -> None:
        access = self._observer.access
        name = access.sentinels.master_name
        fields = {"sentinel": failover.sentinel, "why": failover.why}
        try:
            with closing(await access.to_sentinel(failover.sentinel)) as link:
                if group.leader and group.leader.address != group.blocked:
                    await step_down_for_failover(group.leader, link, name)
                else:
                    await detach_for_failover(group.nodes.values(), link, name)
        except LinkError as error:
            _log.warning(
                "a failover is needed, because %(why)s, and will be retried: "
                "%(sentinel)s %(error)s",
                {**fields, "error": error},
            )
        else:
            _log.info("had %(sentinel)s start a failover, because %(why)s", fields)

    def _report(self, found: str | None) -> None:
        now_s = asyncio.get_running_loop().time()
        if found and not self._problem:
            self._report_s = now_s + REPORT_AFTER_S
        self._problem = found
        if found and now_s >= self._report_s:
            self._report_s = now_s + REMIND_INTERVAL_S
            _log.warning("the store needs attention: %(reason)s", {"reason": found})


def _outgoing_master(change: Change, group: Group) -> NodeState | None:
    """Return the master whose clients a planned change interrupts; None in a failover."""
    leader = group.leader
    if leader is None or not (group.is_working or leader.is_failing_over):
        return None
    return leader if change.hands_over or change.wanted == leader.address else None
