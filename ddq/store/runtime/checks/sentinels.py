"""Judges the Sentinels: their settings, and whether they see each other and the data nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet

from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding, listed
from ddq.store.runtime.checks.outage import ADVISED_SILENCE_MS, of_silence
from ddq.store.topology import Node, SentinelState

FAILOVER_TIMEOUT_MAX_MS = 60_000
SENTINELS_MIN_COUNT = 3
_TIMED_OUT = "no answer in time"


def of_sentinels(sentinels: tuple[SentinelState, ...]) -> list[Finding]:
    """Check each Sentinel's timeout, and that it knows enough others."""
    findings = []
    for each in sentinels:
        where = f"Sentinel {each.sentinel}"
        if each.failover_timeout_ms > FAILOVER_TIMEOUT_MAX_MS:
            findings.append(
                Finding(
                    where, f"failover-timeout is {each.failover_timeout_ms} ms",
                    "if a Sentinel dies during its failover, the next failover waits twice that "
                    "long",
                    f"SENTINEL SET {each.master_name} failover-timeout 10000", risk=True,
                )
            )  # fmt: skip
        if each.sentinels_count < SENTINELS_MIN_COUNT:
            findings.append(
                Finding(
                    where, f"it knows {each.sentinels_count} Sentinels, itself included",
                    "with fewer than three, no failover is possible once one Sentinel is down",
                    "start three, each on the host of a data node; new ones meet within seconds",
                    risk=True,
                )
            )  # fmt: skip
    return findings


def of_tilt(tilted: Sequence[Node]) -> list[Finding]:
    """Report Sentinels in TILT mode."""
    return [
        Finding(
            f"Sentinel {node}", "is in TILT mode, because it stalled for 2 s or its clock jumped",
            "it neither reports the master as down nor runs a failover",
            "wait 30 s; if it recurs, check the host's load, disk and clock, and that the Sentinel "
            "resolves no host names", risk=True,
        )
        for node in tilted
    ]  # fmt: skip


def of_failover(
    sentinels: Sequence[SentinelState],
    silent: Mapping[Node, str],
    attached: AbstractSet[Node],
    nodes: DataNodes,
    *,
    sick: AbstractSet[Node] = frozenset(),
) -> list[Finding]:
    """Check that the Sentinels can replace the master, in time, after the loss of any one host.

    Args:
        sentinels: those that responded.
        silent: why each other Sentinel did not.
        attached: the master's replicas.
        sick: the nodes that have a finding of their own, which explains why they seem down.
    """
    states = sorted(sentinels, key=lambda each: each.sentinel)
    if not states:
        return []
    missing = _of_missing_peers(states, silent) or _of_silent_addresses(states, silent)
    slowest = max(states, key=lambda each: each.down_after_ms)
    remedy = _set_down_after(slowest, ADVISED_SILENCE_MS)
    return [
        *missing,
        *of_quorum(states, len(missing)),
        *of_silence("Sentinels", "down-after-milliseconds", slowest.down_after_ms, remedy),
        *(finding for each in states for finding in _of_view(each, states, attached, sick)),
        *_of_retired_replicas(states, attached, nodes),
        *_of_host_name(states[0]),
    ]


def missing_sentinels_count(sentinels: Sequence[SentinelState]) -> int:
    """Return how many Sentinels are missing, given those that responded."""
    known_count = max(SENTINELS_MIN_COUNT, *(each.sentinels_count for each in sentinels))
    down = {peer.node for each in sentinels for peer in each.peers if peer.down}
    return max(known_count - len(sentinels), len(down))


def down_nodes(sentinels: Sequence[SentinelState]) -> set[Node]:
    """Return the data nodes that any Sentinel considers down."""
    masters = {each.master for each in sentinels if each.master_down}
    return masters.union(*(each.replicas_down for each in sentinels))


def of_quorum(sentinels: Sequence[SentinelState], missing_count: int) -> list[Finding]:
    """Check that each quorum is at least a majority, and less than all Sentinels."""
    count = max(len(sentinels), *(each.sentinels_count for each in sentinels))
    if count < SENTINELS_MIN_COUNT:
        return []
    # A missing Sentinel may be retired. Advice to raise the quorum for it would be wrong as soon
    # as it is forgotten.
    least = (count - missing_count) // 2 + 1
    findings = []
    for each in sentinels:
        if each.quorum < least:
            why = "a minority that has lost sight of a healthy master can have it replaced"
        elif each.quorum >= count:
            why = "no failover happens once a Sentinel is down, as when the master's host fails"
        else:
            continue
        findings.append(
            Finding(
                f"Sentinel {each.sentinel}", f"quorum is {each.quorum} of {count} Sentinels", why,
                f"SENTINEL SET {each.master_name} quorum {count // 2 + 1}", risk=True,
            )
        )  # fmt: skip
    return findings


def _of_missing_peers(states: Sequence[SentinelState], silent: Mapping[Node, str]) -> list[Finding]:
    """Report Sentinels that the others count, and that do not respond."""
    responding = {each.run_id for each in states}
    # A Sentinel that was only slow for ddq is not missing.
    missing = {
        peer.node
        for each in states
        for peer in each.peers
        if peer.run_id not in responding
        and (peer.down or silent.get(peer.node, _TIMED_OUT) != _TIMED_OUT)
    }
    return [
        Finding(
            f"Sentinel {node}", "does not respond, and the other Sentinels still count it",
            "the loss of one more host can prevent a failover",
            f"start it and let ddq reach it, or if it is gone for good, {_reset(states[0])}",
            risk=True,
        )
        for node in sorted(missing)
    ]  # fmt: skip


def _of_silent_addresses(
    states: Sequence[SentinelState], silent: Mapping[Node, str]
) -> list[Finding]:
    """Report addresses in the store's URL at which no Sentinel responds."""
    known = {each.sentinel for each in states}
    known |= {peer.node for each in states for peer in each.peers}
    return [
        Finding(
            f"Sentinel {address}", f"does not respond ({why})",
            "ddq counts it, and needs a majority of the Sentinels",
            "start it, or remove it from --store of every ddq process", risk=True,
        )
        for address, why in sorted(silent.items())
        if address not in known
    ]  # fmt: skip


def _of_view(
    state: SentinelState,
    states: Sequence[SentinelState],
    attached: AbstractSet[Node],
    sick: AbstractSet[Node],
) -> list[Finding]:
    """Check that one Sentinel sees the nodes that ddq sees."""
    seen = {peer.run_id for peer in state.peers if not peer.down} | {state.run_id}
    unseen = [f"Sentinel {each.sentinel}" for each in states if each.run_id not in seen]
    if state.master_down and state.master not in sick:
        unseen.append(f"the master {state.master}")
    # Counted, because a Sentinel may know a replica by another name than the master does.
    explained = attached & sick & set(state.replicas_down)
    if (unseen_count := len(attached - explained) - len(state.replicas_up)) > 0:
        unseen.append(f"{unseen_count} of {len(attached)} replicas")
    if not unseen:
        return []
    return [
        Finding(
            f"Sentinel {state.sentinel}", f"does not see {listed(unseen)}",
            "a failover that it leads can fail, or promote a replica that is behind",
            "after a start or a reset wait 10 s; otherwise check its auth-pass, the announced "
            "addresses and the network; restart it if its clock was set back", risk=True,
        )
    ]  # fmt: skip


def _of_retired_replicas(
    states: Sequence[SentinelState], attached: AbstractSet[Node], nodes: DataNodes
) -> list[Finding]:
    """Report replicas that the Sentinels remember although the master has all of its own."""
    retired = {node for each in states for node in each.replicas_down} - attached
    if not retired or len(attached) < nodes.replicas_count:
        return []
    return [
        Finding(
            "Sentinels", f"remember replicas that are down and not needed: {listed(retired)}",
            "they turn any server that starts at such an address into a replica", _reset(states[0]),
            advisory=True,
        )
    ]  # fmt: skip


def _of_host_name(state: SentinelState) -> list[Finding]:
    if state.master.is_ip:
        return []
    return [
        Finding(
            "Sentinels", f"monitor the host name {state.master.host}",
            "a Sentinel blocks while it looks up a name, which can take long once the host is gone",
            "monitor fixed addresses, with resolve-hostnames no", advisory=True,
        )
    ]  # fmt: skip


def _set_down_after(sentinel: SentinelState, value_ms: int) -> str:
    return (
        f"SENTINEL SET {sentinel.master_name} down-after-milliseconds {value_ms} on every Sentinel"
    )


def _reset(sentinel: SentinelState) -> str:
    # A Sentinel forgets all nodes, and learns again only of those that are up.
    return (
        f"run SENTINEL RESET {sentinel.master_name} on one Sentinel after the other, 30 s apart, "
        "while all other nodes are up"
    )
