"""Find the faults that this machine cannot inject, before any run starts."""

from __future__ import annotations

from collections.abc import Callable

from chaos.clusters import Ability
from chaos.clusters.process import disk, fakeclock, firewall, power
from chaos.faults import Kind
from chaos.faults.links import TOXIPROXY
from chaos.faults.model import LINK_TARGETS
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.catalogue import scenario


def untestable(plan: RunPlan) -> list[str]:
    """Return the scenario's faults that this machine cannot inject, each with a remedy."""
    chosen = scenario(plan.scenario)
    found = [
        f"{need} faults ({why})"
        for need in sorted(chosen.abilities)
        if (why := _why_unavailable(plan.cluster, need))
    ]
    if chosen.links and not has_toxiproxy(plan.cluster):
        found.append("connection faults (build Toxiproxy with `tools/gotool.sh server`)")
    return found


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
