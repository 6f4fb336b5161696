"""Explains why a store with terms needs an operator."""

from __future__ import annotations

from ddq.node.terms.choice import Choice
from ddq.node.terms.membership import Group
from ddq.node.terms.observer import Observer
from ddq.node.terms.plan import lacks_most_disks
from ddq.store.term import is_majority


def newest(group: Group) -> str:
    """Return the responding node with the newest data."""
    return max(group.nodes.values(), key=lambda node: (node.position, node.is_intact)).address


def problem(observer: Observer, group: Group, choice: Choice) -> str | None:
    """Return what the guards cannot resolve by themselves, with the next step; or None."""
    own = observer.own
    if own is not None and (own in group.foreign or not group.nodes):
        return f"{own} {observer.cause(own, group)}."
    if not group.has_terms:
        return None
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
    sick = {at: node.sickness for at, node in group.nodes.items() if node.sickness}
    return " ".join(f"{at} {each.cause}; {each.remedy}." for at, each in sick.items()) or None


def _about_waiting(observer: Observer, group: Group) -> str:
    command = f"`ddq cold-start elect {newest(group)}`"
    if not group.awaited:
        return (
            "Most data nodes are empty. Check that their disks are mounted. If that data is lost, "
            f"run {command}; writes that only those disks had are lost."
        )
    causes = " ".join(f"{at} {observer.cause(at, group)}." for at in group.awaited)
    start = f"{causes} Start {', '.join(group.awaited)}."
    if group.is_working:
        return f"{start} Writes continue, but until then the leader cannot be replaced."
    if not is_majority(group.nodes, group.members):
        start += " If they are running, repair the network instead: they may be confirming writes."
    return (
        f"{start} If a node exits again, its log says why. If it cannot be started, run {command}; "
        "writes that only unreachable nodes have are lost."
    )
