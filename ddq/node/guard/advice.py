"""Explains why a store with terms needs an operator."""

from __future__ import annotations

from ddq.node.guard.choice import Choice
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer
from ddq.node.guard.plan import lacks_most_disks
from ddq.store.sickness import Sickness, diagnose
from ddq.store.term import is_majority
from ddq.store.topology.info import replica_lags_s


def newest(group: Group) -> str:
    """Return the responding node with the newest data."""
    return max(
        group.nodes.values(), key=lambda node: (node.position, not node.sickness, node.is_intact)
    ).address


def problem(observer: Observer, group: Group, choice: Choice) -> str | None:
    """Return what the guards cannot resolve by themselves, with the next step; or None."""
    return (
        " ".join(filter(None, [*node_problems(group), store_problem(observer, group, choice)]))
        or None
    )


def confirms_writes(group: Group) -> bool:
    """Return whether the leader has a majority, and nothing keeps servers from using it."""
    return group.is_working and group.stamp.has_terms and not _unexpected_replicas(group)


def node_problems(group: Group) -> list[str]:
    """Return a sentence with the remedy for each sick node and each unexpected replica."""
    infos = [node.info for node in group.nodes.values()]
    sick = [
        f"{at} {diagnose(node.sickness, node.info, infos)}."
        for at, node in group.nodes.items()
        if node.sickness
    ]
    if group.blocked and group.blocked not in group.nodes:
        sick.append(f"{group.blocked} {diagnose(Sickness.SLOW_DISK, {}, ())}.")
    return sick + [
        f"{at} copies the leader but is not a data node, so no write is confirmed; stop it, then "
        "run SENTINEL RESET on one Sentinel after the other."
        for at in _unexpected_replicas(group)
    ]


def _unexpected_replicas(group: Group) -> list[str]:
    attached = replica_lags_s(group.leader.info) if group.leader else ()
    return sorted({f"{node.host}:{node.port}" for node in attached} - group.stamp.members.keys())


def store_problem(observer: Observer, group: Group, choice: Choice) -> str | None:
    """Return the part of ``problem`` that concerns the members and the Sentinels; or None."""
    own = observer.own
    if own is not None and (own in group.foreign or not group.nodes):
        return f"{own} {observer.cause(own, group)}."
    if group.runs_without_terms:
        return (
            "The store runs without terms, so the guards leave it alone. Run `ddq terms enable` "
            "with ddq 0.10.0, or stop all data nodes, and then start them with this release."
        )
    if own is not None and own not in group.members:
        return (
            f"{own} is not among the store's data nodes, which are {', '.join(group.members)}. To "
            "replace a node, stop that node, and start this node with an empty data folder and the "
            "new --peers. A store grows by two nodes at a time. If most nodes are new, restart all."
        )
    if group.awaited or lacks_most_disks(group, choice):
        return _about_waiting(observer, group)
    return _about_running(observer, group, choice)


def _about_running(observer: Observer, group: Group, choice: Choice) -> str | None:
    if choice.named is None:
        failures = "; ".join(" ".join(pair) for pair in observer.sentinels.failures.items())
        return f"No Sentinel can be queried, so a failover takes longer: {failures}."
    if choice.named not in group.members:
        return (
            f"The Sentinels name {choice.named}, which is not a data node. If that lasts, give "
            f"them new files that monitor {newest(group)}."
        )
    return None


def _about_waiting(observer: Observer, group: Group) -> str:
    command = f"`ddq cold-start elect {newest(group)}`"
    if not group.awaited:
        return (
            "Most data nodes are empty. Check that their disks are mounted. If that data is lost, "
            f"run {command}; writes that only those disks had are lost."
        )
    missing = [at for at in group.awaited if at not in group.loading]
    if not missing:
        return f"Wait for {', '.join(group.awaited)} to finish loading the data."
    causes = " ".join(f"{at} {observer.cause(at, group)}." for at in missing)
    start = f"{causes} Start {', '.join(missing)}."
    if group.is_working:
        until = "Writes continue, but until" if confirms_writes(group) else "Until"
        return f"{start} {until} then the leader cannot be replaced."
    if not is_majority(group.nodes, group.members):
        start += " If they are running, repair the network instead: they may be confirming writes."
    return (
        f"{start} If a node exits again, its log says why. If it cannot be started, run {command}; "
        "writes that only unreachable nodes have are lost."
    )
