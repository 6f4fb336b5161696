"""Decides which actions bring the data nodes in line with Sentinel. Uses no I/O and no clock.

The *named* node is the node that the Sentinels report as master. If its data is stale, the furthest
node leads meanwhile, and hands over once the named node has copied the data.

No action may make the store worse: a guard leaves alone whatever is already bringing a majority in
sync. A node that cannot write counts as absent, and a term changes only if the next term can start
(see also trial.py). The numbered rules are those of ADR 069's table for recovery.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeAlias

from ddq.node.guard.change import DETACH, NOWHERE, seal
from ddq.node.guard.choice import Choice
from ddq.node.guard.copies import (
    SILENT_COPY_S,
    SILENT_S,
    blocking_copies,
    has_long_copy,
    has_lost_link,
    hears_master,
    is_copy_lost,
    waits_for_copy,
)
from ddq.node.guard.link import split_address
from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState, user_of
from ddq.store.connection import Command
from ddq.store.sickness import Sickness
from ddq.store.term import PRIORITY_MARK, is_majority

SETTLE_S = 0.3
"""Lets the reports of nodes and Sentinels, which are not read at the same moment, agree."""
CATCH_UP_S = 2.0
"""How long writes pause for a hand-over before it is abandoned."""
PROMOTION_S = 3.0
"""The time that a Sentinel gets to see the result of its promotion, before a guard undoes it."""
ELECTION_S = 5.0
"""The time beyond down-after that the Sentinels get to replace a lost master."""
DETECTION_S = 0.75
"""A guard notices a silent node after a timeout of 1 s, and the node's return within 0.25 s."""
BLOCKED_MIN_S = 1.0
"""However short down-after is, a leader may stay blocked for this long."""
UNBLOCKED_AFTER_S = 3.5
"""A server on a slow disk responds between its syncs and while its clients back off, but not for
this long."""
SILENT_LINK_S = 1.0
"""A node that was blocked needs a moment to read what its replication links have brought."""
HANDSHAKE_S = 3.0
"""The time that a replica gets to log in to the leader."""
COPYING_S = 10.0
"""The time that the named node gets to copy the leader's data.

After 20 s beyond down-after, the Sentinels would promote another replica under traffic. That
replica would need a full copy too, and so on without end.
"""
_DROP_REPLICAS = ("CLIENT", "KILL", "TYPE", "replica")


@dataclass(frozen=True, slots=True)
class Change:
    """Start a new term; see TermChange.

    Attributes:
        why: the reason, for the log. It also identifies the action between rounds.
        patience_s: for how long the action must be planned without a break before it is taken.
        joining: the nodes for whose sake alone the term changes.
    """

    why: str
    wanted: str | None
    patience_s: float = 0.0
    hands_over: bool = False
    joining: Sequence[str] = ()
    forced: bool = False


@dataclass(frozen=True, slots=True)
class Repair:
    """Send commands to one node, without a new term. Change describes the other attributes."""

    why: str
    node: str
    commands: Sequence[Command]
    patience_s: float = SETTLE_S


@dataclass(frozen=True, slots=True)
class Failover:
    """Have a Sentinel promote a replica while the leader pauses. See also Change."""

    why: str
    sentinel: str
    patience_s: float


@dataclass(frozen=True, slots=True)
class Monitor:
    """Have a Sentinel monitor the leader instead of the node ``lost``. See also Change."""

    why: str
    sentinel: str
    lost: str
    patience_s: float


Action: TypeAlias = Change | Repair | Failover | Monitor


def plan(group: Group, choice: Choice, replication_user: str) -> list[Action]:
    """Return the actions that the store needs, the most important first."""
    if group.runs_without_terms:
        return []
    actions: list[Action] = [
        Repair(f"{at} lets nodes without terms replicate", at, [seal(replication_user)], 0.0)
        for at, node in group.nodes.items()
        if node.promise is not None and not node.is_sealed
    ]
    # ACL LOAD restores a term's user from a file that ACL SAVE wrote.
    actions += [
        Repair(f"{at} has {user} without leading that term", at, [("ACL", "DELUSER", user)], 0.0)
        for at, node in group.nodes.items()
        for user in node.users
        if not node.leads or user != user_of(node.stamp.term)
    ]
    return [*actions, *_recovery(group, choice)]


def _recovery(group: Group, choice: Choice) -> list[Action]:
    """Apply the rules. Repairs that end no term come first, because a new term ends the round."""
    actions: list[Action] = [*_silencing(group), *_unblocking(group), *_priorities(group, choice)]
    may_change = _may_change(group, choice)
    for node in group.nodes.values():
        if node.is_failing_over and node.source:
            return [*actions, *_complete_failover(node, group, may_change=may_change)]
    actions += _stuck_failovers(group, choice)
    change = (
        _change(group, choice) if may_change and not _has_unseen_leader(group, choice) else None
    )
    # A Sentinel awaits a promotion that has failed until its failover-timeout.
    may_promote = choice.is_promoting and choice.promoting_s < PROMOTION_S
    delay_s = PROMOTION_S if may_promote or choice.named is None else 0.0
    repair_s = PROMOTION_S if _may_undo_promotion(group, choice) else 0.0
    failovers = _failovers(group, choice) if may_change else ()
    return [
        *actions,
        *_delayed(filter(None, [change]), delay_s),
        *_delayed(_repairs(group), repair_s),
        *_delayed(failovers, delay_s),
        *_stranded_sentinels(group, choice),
    ]


def _delayed(actions: Iterable[Action], delay_s: float) -> list[Action]:
    return [replace(each, patience_s=each.patience_s + delay_s) for each in actions]


def _may_undo_promotion(group: Group, choice: Choice) -> bool:
    """Return whether a repair could make a promoted node copy the old leader, and in full."""
    settled = {at for at, node in group.nodes.items() if node.source or node is group.leader}
    if choice.is_promoting and group.members.keys() - settled:
        return True
    return choice.named is None or choice.named in group.writable.keys() - settled


# Rule 1: wait if no term can start, or if a majority is already getting in sync.


def _may_change(group: Group, choice: Choice) -> bool:
    can_start = group.can_start(group.nodes) and not lacks_most_disks(group, choice)
    return can_start and not (waits_for_copy(group) and has_long_copy(group))


def _has_unseen_leader(group: Group, choice: Choice) -> bool:
    """Return whether a leader that only this guard misses may have a majority, or soon have it."""
    named = group.writable.get(choice.named or "")
    if named and named.source is None and not named.leads:
        # The Sentinels have replaced that leader.
        return False
    unseen = group.members.keys() - group.nodes.keys()
    fed = {at for at, node in group.nodes.items() if node.source in unseen and hears_master(node)}
    return bool(fed) and is_majority(unseen | fed, group.members)


def lacks_most_disks(group: Group, choice: Choice) -> bool:
    """Return whether most nodes are empty, among them the named node, so an operator must decide.

    Their disks may only have failed to mount, and would be overwritten when they return.
    """
    newcomers = {at for at, run_id in group.stamp.members.items() if not run_id}
    blank = {at for at, node in group.nodes.items() if not (node.last_promise or node.stamp.store)}
    empty = blank - newcomers
    return group.stamp.term > 0 and is_majority(empty, group.members) and choice.named in empty


# Rule 2: finish or abort a coordinated failover.


def _complete_failover(node: NodeState, group: Group, *, may_change: bool) -> Iterator[Action]:
    """Finish a coordinated failover, in which the old master cannot log in to its target."""
    if may_change and node.source in group.writable:
        yield Change(f"{node.address} hands over to {node.source}", node.source, hands_over=True)
    yield _abort_failover(node)


def _stuck_failovers(group: Group, choice: Choice) -> Iterator[Repair]:
    for at, node in group.nodes.items():
        if node.is_failing_over and group.members.keys() - {at, *node.replicas}:
            # The master pauses writes until its target has caught up, and the target may be lost.
            yield _abort_failover(node)
        elif not node.is_failing_over and node.is_paused and choice.is_promoting:
            # The Sentinel's pause outlasts a FAILOVER that the master has rejected.
            yield Repair(f"{at} does not hand over", at, [("CLIENT", "UNPAUSE")], CATCH_UP_S)


def _abort_failover(node: NodeState) -> Repair:
    commands = [("FAILOVER", "ABORT"), ("CLIENT", "UNPAUSE")]
    return Repair(f"{node.address} cannot hand over", node.address, commands, CATCH_UP_S)


# Rules 3 to 6: start a term without a leader, for the named node, for a newcomer or for a majority.


def _change(group: Group, choice: Choice) -> Change | None:
    leader, named = group.leader, group.writable.get(choice.named or "")
    if leader is None:
        if named:
            return Change("the store has no leader", named.address)
        # The Sentinels never promote a replica that has been without a master for long.
        why = "the store has no leader, and the Sentinels name no working node"
        return Change(why, None, choice.down_after_s + ELECTION_S)
    if named and named is not leader and (change := _hand_over(group, leader, named, choice)):
        # While the leader confirms writes, waiting costs nothing.
        deference_s = _deference_s(group, leader) if group.is_working and not leader.sickness else 0
        return replace(change, patience_s=max(change.patience_s, deference_s))
    if not (leader.stamp.leader and leader.stamp.enabled):
        return Change("the leader confirms nothing", leader.address, CATCH_UP_S)
    return _join(group, leader) or _take_over(group, leader, choice)


def _hand_over(group: Group, leader: NodeState, named: NodeState, choice: Choice) -> Change | None:
    # Sentinels learn of nodes only from a master, so new ones may be unable to replace a replica.
    is_replaced = not choice.is_agreed and choice.may_know(group.writable.keys() - {named.address})
    if group.is_working and not leader.sickness and is_replaced:
        return None
    if named.source is None:
        return Change(f"the Sentinels have promoted {named.address}", named.address)
    if not named.is_connected or named.stamp.term != leader.stamp.term:
        return None
    why = f"{named.address}, which the Sentinels name, has copied the leader's data"
    return Change(why, named.address, SETTLE_S if leader.stamp.leader else 0.0, hands_over=True)


def _join(group: Group, leader: NodeState) -> Change | None:
    stamp = leader.stamp
    served = leader.replicas if group.own == leader.address else leader.replicas | group.copying
    if not served & group.members.keys() <= group.nodes.keys():
        # This guard's term would leave a working replica out.
        return None
    if has_long_copy(group):
        # Writes at ALL wait for every copy.
        return None
    if group.members.keys() != stamp.members.keys():
        return Change(f"the data nodes are now {', '.join(group.members)}", leader.address)
    joining = [
        at
        for at, node in group.writable.items()
        if at not in group.held and (node.promise != stamp.term or not stamp.lists(node.run_id))
    ]
    quick = [at for at, node in group.nodes.items() if node.sickness is not Sickness.SLOW_DISK]
    is_complete = group.nodes.keys() == group.members.keys()
    if group.is_working and not is_complete and not group.can_start(quick):
        # Writes would pause for a slow disk, so wait for the missing node.
        return None
    sure = {at: node for at, node in group.nodes.items() if at in quick or not node.is_receiving}
    if not replace(group, nodes=sure).can_start(sure):
        # Ending a copy blocks its receiver for as long as the receiver's disk hangs.
        return None
    if waits_for_copy(group) and group.copying - group.sick and group.sick & set(joining):
        # The master sends one copy at a time, and the sick node could get its copy first.
        return None
    why = f"the term lacks {', '.join(joining)}"
    patience_s = _deference_s(group, leader)
    return Change(why, leader.address, patience_s, joining=joining) if joining else None


def _deference_s(group: Group, leader: NodeState) -> float:
    """Return how long this guard leaves a change of the leader's term to the other guards.

    A guard that misses a node may undo another guard's term. So the leader's guard goes first, and
    a node gets its time to log in to a leader that this guard cannot reach.
    """
    is_complete = group.nodes.keys() == group.members.keys()
    is_taken = any((node.promise or 0) > leader.stamp.term for node in group.nodes.values())
    goes_first = is_complete or (group.own in {None, leader.address} and not is_taken)
    return 0.0 if goes_first else HANDSHAKE_S


def _take_over(group: Group, leader: NodeState, choice: Choice) -> Change | None:
    """Let this guard's node lead, if it is in sync with a leader that gathers no majority."""
    own = group.writable.get(group.own or "")
    if group.is_working or group.copying or not own or own.source != leader.address:
        return None
    # The leader has counted its lost replicas for at least SILENT_S.
    why, patience_s = f"{leader.address} reaches too few nodes", ELECTION_S - SILENT_S
    return Change(why, own.address, choice.down_after_s + patience_s) if own.is_connected else None


# Rule 7: repair the links of the current term.


def _repairs(group: Group) -> Iterator[Repair]:
    """Restore replication within the current term. Like any command of Sentinel, that is safe."""
    leader = group.leader
    if leader is None:
        return
    term, at = leader.stamp.term, leader.address
    nodes = {name: node for name, node in group.writable.items() if node.promise == term}
    if not is_majority(nodes, group.members):
        return
    if leader.source:
        yield Repair(f"the leader {at} runs as a replica", at, [("REPLICAOF", "NO", "ONE")])
    known = {rule for rule in leader.users[user_of(term)] if rule.startswith("#")}
    needed = {node.password_rule for node in nodes.values()}
    if len(nodes) < len(group.members):
        needed |= known
    if needed != known:
        command = ("ACL", "SETUSER", user_of(term), "resetpass", *sorted(needed))
        yield Repair("a replication password has changed", at, [command])
    yield from _links(group, leader, {name: n for name, n in nodes.items() if n is not leader})


def _links(group: Group, leader: NodeState, replicas: Mapping[str, NodeState]) -> Iterator[Repair]:
    """Point the replicas at the leader, and renew each link whose packets are silently dropped.

    Both ends would keep such a link for a minute, although a new connection passes.
    """
    at, follow = leader.address, ("REPLICAOF", *split_address(leader.address))
    silent = [name for name, node in replicas.items() if has_lost_link(node, group)]
    if silent and (not has_long_copy(group) or is_copy_lost(group, silent)):
        # The old link would hold up the next copy, and count as a second node in WAIT.
        yield Repair(f"{at} keeps a silent link", at, [_DROP_REPLICAS], SILENT_LINK_S)
    if at == group.own and (blockers := blocking_copies(group)):
        # The leader would keep its other copies waiting for a minute.
        why = f"the copy to {', '.join(sorted(blockers))} holds up the other copies"
        # A Sentinel's command blocks a slow receiver for two syncs, and the copy then goes on.
        is_slow = blockers.issubset(group.slow_receivers)
        yield Repair(why, at, [_DROP_REPLICAS], SILENT_COPY_S if is_slow else HANDSHAKE_S)
    for name, node in replicas.items():
        renew = [DETACH, follow]
        if node.source != at:
            yield Repair(f"{name} does not copy {at}", name, [follow])
        elif name in silent:
            yield Repair(f"nothing passes between {name} and {at}", name, renew, SILENT_LINK_S)
        elif not (node.is_connected or node.is_receiving or node.sickness or name in group.copying):
            yield Repair(f"{name} has not logged in to {at}", name, renew, HANDSHAKE_S)


def _silencing(group: Group) -> Iterator[Repair]:
    """End the links of a master that cannot write, once a majority of other nodes has its data.

    Such a master still replicates the Sentinels' messages. Its other replicas would get ahead of
    the promoted replica, and then need a full copy.
    """
    for at in sorted(group.nodes.keys() - group.writable.keys()):
        master = group.nodes[at]
        current = [
            name for name, node in group.writable.items() if node.position >= master.position
        ]
        if master.replicas and is_majority(current, group.members):
            yield Repair(f"{at} cannot write", at, [_DROP_REPLICAS])


def _unblocking(group: Group) -> Iterator[Repair]:
    """Stop the writes that keep this guard's node blocked, if a healthy node needs it to join.

    A node that syncs each write to a slow disk responds to no guard while writes reach it.
    """
    current = [at for at, node in group.nodes.items() if node.promise == group.stamp.term]
    waiting = group.nodes.keys() - current - group.sick
    if group.awaited == [group.blocked] and waiting and not is_majority(current, group.members):
        for at in current:
            if group.nodes[at].source != NOWHERE:
                yield Repair(f"the writes of {at} keep {group.blocked} blocked", at, [DETACH])


# Rule 8: steer the Sentinels towards the leader.


def _priorities(group: Group, choice: Choice) -> Iterator[Repair]:
    """Make the Sentinels prefer the leader, if they name another node and may elect again.

    They do so if that node is lost, or stays a replica. A promoted replica would depose the leader
    under traffic, and writes would wait for a full copy.
    """
    leader = group.leader
    if leader is None or choice.named is None:
        return
    is_due = waits_for_copy(group) or not (choice.is_agreed and choice.named in group.nodes)
    for at, node in group.nodes.items():
        marks_count, priority = divmod(int(node.config["replica-priority"]), PRIORITY_MARK)
        needs_no_mark = leader.address in {choice.named, at}
        if priority and marks_count == 1 and needs_no_mark:
            why = f"the Sentinels need not avoid {at} any more"
        elif priority and not marks_count and not needs_no_mark and is_due:
            why, priority = f"promoting {at} would cost a copy", priority + PRIORITY_MARK
        else:
            continue
        yield Repair(why, at, [("CONFIG", "SET", "replica-priority", priority)])


def _failovers(group: Group, choice: Choice) -> Iterator[Failover]:
    """Make the Sentinels choose again if their choice is blocked, or is not the working leader."""
    leader, named = group.leader, choice.named
    sentinel = choice.sentinel_apart_from(group.sick | {*filter(None, [group.blocked])})
    if named and named == group.blocked:
        # The node responds between its syncs, so the Sentinels never consider it down.
        has_others = is_majority(set(group.intact) - group.sick, group.members)
        if has_others and not choice.is_promoting:
            # A single stall has the whole of down-after, as with the Sentinels. While the node
            # responds, the action stays planned but is never due, because the stall may be over.
            patience_s = max(BLOCKED_MIN_S, choice.down_after_s - DETECTION_S)
            patience_s = math.inf if named in group.nodes else patience_s
            yield Failover(f"a slow disk keeps blocking {named}", sentinel, patience_s)
        return
    if not leader or not group.is_working or choice.is_promoting or named not in group.members:
        return
    if named != leader.address and choice.is_agreed:
        why = f"{named}, which the Sentinels name, still lacks the leader's data"
        yield Failover(why, sentinel, COPYING_S)
    elif choice.epoch and choice.rivals & group.members.keys() and group.is_whole(leader.address):
        # A forced failover needs no votes, so both sides of a partition can use the same epoch.
        why = "the Sentinels name different masters in one epoch"
        yield Failover(why, sentinel, PROMOTION_S)


def _stranded_sentinels(group: Group, choice: Choice) -> Iterator[Monitor]:
    """Point each Sentinel at the leader that has given up its master, and knows no running node.

    That happens to a new Sentinel that has never seen its master act as one. A hand-over is the
    better cure if it is possible, because the Sentinel then keeps all its settings.
    """
    leader = group.leader
    if leader is None or not group.is_working:
        return
    absent = group.members.keys() - group.nodes.keys()
    for report in choice.reports:
        lost = report.named
        is_cured = lost == leader.address or (lost == choice.named and lost in group.writable)
        # A Sentinel that knows other replicas watches another store.
        knows_none = report.replicas <= absent and not report.may_know(group.nodes)
        if lost and report.is_down and knows_none and not is_cured:
            why = f"the Sentinel {report.sentinel} names {lost}, and cannot replace that node"
            yield Monitor(why, report.sentinel, lost, ELECTION_S)
