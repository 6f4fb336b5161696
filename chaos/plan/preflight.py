"""Find the faults that this machine cannot inject, before any run starts."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable

from chaos.clusters import Ability
from chaos.clusters.process import disk, fakeclock, firewall, power
from chaos.faults import KINDS, Kind
from chaos.faults.links import TOXIPROXY
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS, FaultRow, Topology
from chaos.plan.features import SIGNALS_ONLY, topology
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.catalogue import scenario

LEFT_OUT = "left out: "
"""Begins each line about something that a run does not test; tools/nightly.py repeats them."""
DEFAULT_STORE = "valkey-9"
_OF_CONNECTIONS = "connection faults"
_OF_CLUSTER = "Cluster faults other than kills and pauses"
_NO_TOXIPROXY = f"{_OF_CONNECTIONS} (build Toxiproxy with `tools/gotool.sh server`)"


def untestable(plan: RunPlan) -> list[str]:
    """Return the scenario's faults that this machine cannot inject, each with a remedy."""
    chosen = scenario(plan.scenario)
    found = [
        f"{need} faults ({why})"
        for need in sorted(chosen.abilities)
        if (why := _why_unavailable(plan.cluster, need))
    ]
    if chosen.links and not has_toxiproxy(plan.cluster):
        found.append(_NO_TOXIPROXY)
    return found


def left_out(plan: RunPlan) -> list[str]:
    """Return what the run omits although it can still be VALID, each with the reason."""
    found = _never_drawn(plan) if scenario(plan.scenario).skips_unavailable_faults else []
    store = os.environ.get("STORE") or DEFAULT_STORE
    if store != DEFAULT_STORE and plan.cluster != "docker":
        found.append(f"STORE={store} (use CLUSTER=docker, or set STORE_SERVER to a local binary)")
    return found


def _never_drawn(plan: RunPlan) -> list[str]:
    """Return the faults that the generator cannot choose for this machine and topology."""
    deployed = topology(plan)
    if deployed is Topology.CLUSTER and SIGNALS_ONLY in plan.variant:
        return [f"{_OF_CLUSTER} (to save time; use CLUSTER=docker)"]
    kinds = [each for each in KINDS if deployed in each.topologies]
    found = [
        f"{need} faults ({why})"
        for need in sorted({need for each in kinds for need in each.needs})
        if (why := _why_unavailable(plan.cluster, need))
    ]
    if not has_toxiproxy(plan.cluster):
        found.append(_NO_TOXIPROXY)
    rows = set(FaultRow) - {each.row for each in kinds}
    found += sorted(f"{_of_row(row)} (not in the topology {deployed.value})" for row in rows)
    return found


def _of_row(row: FaultRow) -> str:
    return f"the store's {row.name.lower()} faults"


def tested_by(plan: RunPlan, faults: Iterable[tuple[str, str]]) -> list[str]:
    """Return the names under which another run would leave out these pairs of kind and target."""
    kinds, deployed, found = {each.name: each for each in KINDS}, topology(plan), set[str]()
    for name, target in faults:
        if (kind := kinds.get(name)) is None:
            continue
        found |= {f"{name} {target}", *(f"{need} faults" for need in kind.needs)}
        if target in LINK_TARGETS:
            found.add(_OF_CONNECTIONS)
        if target in PROCESS_TARGETS:
            continue
        found.add(_of_row(kind.row))
        is_of_cluster = deployed is Topology.CLUSTER and deployed in kind.topologies
        if is_of_cluster and kind.row is not FaultRow.OPERATOR and name not in {"kill", "pause"}:
            found.add(_OF_CLUSTER)
    return sorted(found)


def can_inject(cluster: str, kind: Kind, target: str) -> bool:
    """Return whether the backend ("process" or "docker") can inject the fault on this machine."""
    if target in LINK_TARGETS and not has_toxiproxy(cluster):
        return False
    return not any(_why_unavailable(cluster, need) for need in kind.needs)


def has_toxiproxy(cluster: str) -> bool:
    """Return whether the backend ("process" or "docker") can proxy connections on this machine."""
    return cluster == "docker" or TOXIPROXY.exists()


def _why_unavailable(cluster: str, ability: Ability) -> str | None:
    if cluster == "docker":
        return "use CLUSTER=process" if ability is Ability.POWER else None
    checks: dict[Ability, Callable[[], str | None]] = {
        Ability.PARTITION: firewall.why_unavailable,
        Ability.CLOCK: fakeclock.why_unavailable,
        Ability.FULL_DISK: disk.why_not_small,
        Ability.POWER: power.why_unavailable,
        Ability.CABLE: lambda: "use CLUSTER=docker",
    }
    return checks[ability]() if ability in checks else None
