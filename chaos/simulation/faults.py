"""Injects the faults of a plan. The kinds that the storm has too keep its names."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack
from typing import Any

from chaos.simulation.host import Host
from chaos.simulation.machine.loop import Process
from chaos.simulation.machine.network import End, Path
from chaos.simulation.plan import LOSING_DATA, Fault
from chaos.simulation.store.engine import Entry
from chaos.simulation.traffic import SCHEDULERS, SERVERS, WORKERS
from chaos.simulation.waits import DROPPED_LINKS_S, RETURN_S
from chaos.simulation.world import World

_NAMES = {
    "server": SERVERS,
    "scheduler": SCHEDULERS,
    "active-scheduler": SCHEDULERS,
    "worker": WORKERS,
}
ORDERS_COUNT = 7
_SLOWING = frozenset({"slow", "stutter", "lost-replies", "clock-jump", "writes-rejected"})
_BRIEF = frozenset({"reset", "dropped-links"})
_COMPOUND = frozenset(
    {"partition-any", "cut-links", "restart-then-isolate", "failover-lagging", "promote"}
)
_SPARING_DATA = frozenset({"sentinel-crash", "script-flush"})


def needs_old_links(fault: Fault) -> bool:
    """Return whether a single fault waits until the Sentinels would replace their silent links.

    They keep a young link, and then elect another master whatever ddq does.
    """
    return (fault.kind, fault.target, fault.pick % 2) == ("dropped-links", "leader", 0)


class Injection:
    """One fault in place. The method ``_KIND`` injects it, and ``heal`` undoes it.

    Args:
        damaged: the hosts that have lost data; shared by the faults of a run.

    Attributes:
        name: the host or process that is hit.
        processes: the servers, schedulers and workers that are hit.
        is_mild: whether ddq must ride it out without a failover or a full copy.
        slows_down: whether its target works on, but late or only now and then.
        spares_data: whether it gives no reason to end a copy, or to choose another leader.
        wait_s, healing_s: how long its start and its end may delay writes, besides waits.py.
    """

    def __init__(self, world: World, fault: Fault, damaged: dict[Host, str]) -> None:
        self._world, self._network, self.fault = world, world.network, fault
        self._undo, self._damaged, self._detail = ExitStack(), damaged, ""
        self._paths: list[Path] = []
        self.is_of_store, self._is_leader = fault.target not in _NAMES, fault.target == "leader"
        self._leader = world.leader
        self._replicas = [host for host in world.hosts if host is not self._leader]
        self._host = self._leader if self._is_leader else self._pick(self._fitting_replicas())
        self.name = self._host.ip if self.is_of_store else self._pick(self._fitting_processes())
        self.processes = set() if self.is_of_store else {self.name}
        self.slows_down, self.is_compound = fault.kind in _SLOWING, fault.kind in _COMPOUND
        self.spares_data = fault.kind in _SPARING_DATA
        self.is_mild, self.wait_s, self.healing_s = not self._is_leader, 0.0, 0.0
        self._has_hit_host = True
        if fault.kind in LOSING_DATA and not self._may_lose_data():
            self._detail = "left out, because another node has lost data"
        else:
            getattr(self, f"_{fault.kind.replace('-', '_')}")()

    def __str__(self) -> str:
        detail = f" ({self._detail})" if self._detail else ""
        return f"{self.fault.kind} of the {self.fault.target} {self.name}{detail}"

    @property
    def holds_up_requests(self) -> bool:
        """Return whether requests can be late even while the store works and their server runs."""
        is_on_the_way = bool(self.processes - {*SCHEDULERS}) and self.fault.kind != "kill"
        return is_on_the_way or (self.is_of_store and self.slows_down)

    @property
    def lasts(self) -> bool:
        """Return whether the fault has an effect until it is healed, or only at its start."""
        return self.fault.kind not in _BRIEF

    def count_among(self, outside: Collection[str]) -> int:
        """Return how many parts of the fault ``heal`` would undo, given these hosts."""
        is_inside = self.is_of_store and self._has_hit_host and self.name not in outside
        return is_inside + sum(
            {*path}.isdisjoint(outside) for path in self._paths if self.is_of_store
        )

    def heal(self, outside: Collection[str] = ()) -> None:
        """Undo the fault, except at these hosts, and start the processes that it has ended."""
        healed = [path for path in self._paths if {*path}.isdisjoint(outside)]
        self._paths = [path for path in self._paths if path not in healed]
        self._network.heal(healed)
        if self.name not in outside:
            self._undo.close()

    def _fitting_replicas(self) -> list[Host]:
        """Return the replicas that fit the target, or else all replicas."""
        replicas, failovers = self._replicas, [h.sentinel.failover for h in self._world.hosts]
        chosen = {each.chosen.address for each in failovers if each and each.chosen}
        newest = max(replicas, key=lambda host: (host.stamp.term, host.stamp.count))
        fitting = {
            "copier": [host for host in replicas if host.node.upstream.state == "transfer"],
            "successor": [host for host in replicas if host.address in chosen] or [newest],
        }
        return fitting.get(self.fault.target) or replicas

    def _fitting_processes(self) -> Collection[str]:
        is_active = self.fault.target == "active-scheduler"
        return (is_active and [*self._world.led_counts]) or _NAMES[self.fault.target]

    def _pick(self, choices: Any, step: int = 1) -> Any:
        return choices[self.fault.pick // step % len(choices)]

    def _scaled(self, choices: Any) -> Any:
        return choices[int(self.fault.strength * len(choices))]

    def _may_lose_data(self) -> bool:
        """Let only one node at a time lose data, as QUORUM requires."""
        for host, run_id in list(self._damaged.items()):
            if host.node.run_id != run_id and host.is_intact and host.node.is_on_disk:
                del self._damaged[host]
        if self._damaged.keys() <= {self._host}:
            self._damaged[self._host] = self._host.node.run_id
        return self._host in self._damaged

    @property
    def _process(self) -> Process:
        return self._host.node.process if self.is_of_store else self._world.processes[self.name]

    def _set(self, target: object, **values: object) -> None:
        """Change attributes. Healing restores the defaults, even if another fault overlaps."""
        for name, value in values.items():
            self._undo.callback(setattr, target, name, getattr(type(target)(), name))
            setattr(target, name, value)

    # Processes

    def _revive(self, host: Host) -> None:
        if not host.node.process.is_alive:
            host.start_node()
        if not host.sentinel.process.is_alive:
            host.start_sentinel()

    def _kill(self) -> None:
        self._process.kill()
        if self.is_of_store:
            self.is_mild = False
            self._undo.callback(self._revive, self._host)
        else:
            self._undo.callback(self._restart)

    def _stop(self) -> None:
        self._process.soon(self._world.stops[self.name].set)
        self._undo.callback(self._restart)
        self._undo.callback(self._process.kill)

    def _restart(self) -> None:
        if not self._process.is_alive:
            self._world.start(self.name)

    def _sentinel_crash(self) -> None:
        self.is_mild = True
        self._host.sentinel.process.kill()
        self._undo.callback(self._revive, self._host)

    def _kill_host(self) -> None:
        self._sentinel_crash()
        self._kill()

    def _silent_host(self) -> None:
        self._cut_between([self.name], self._everyone())
        self._kill_host()

    def _power_loss_everywhere(self) -> None:
        """Cut the power of all hosts, or of all but one. The target's disk may lose data too."""
        others = [host for host in self._world.hosts if host is not self._host]
        spared = self._scaled(others) if self.fault.pick % 3 == 0 else None
        self._detail, self.is_mild = f"except {spared.ip}" if spared else "", False
        for host in self._world.hosts:
            if host is not spared:
                host.node.process.kill()
                host.sentinel.process.kill()
                self._undo.callback(self._revive, host)
        if self.fault.pick % 2 and self._world.setup.has_terms and self._may_lose_data():
            self._pick((self._truncated_log, self._older_disk, self._empty_disk), 6)()
            self._detail += f"{', and ' * bool(spared)}its disk loses data"

    def _truncated_log(self) -> None:
        self._kill()
        self._host.folder.lose_last(2 * self.fault.strength)

    def _older_disk(self) -> None:
        """Restore the data and the promise that the node had before one of its last promises."""
        self._kill()
        folder = self._host.folder
        if images := folder.images[-2:]:
            folder.data, folder.user = self._scaled([images[0], images[-1], images[-1]])

    def _empty_disk(self) -> None:
        self._kill()
        self._host.folder.data, self._host.folder.user = Entry(), ""

    def _restart_then_isolate(self) -> None:
        """Restart the node without its last writes, and cut off a node that has them."""
        self._truncated_log()
        self._revive(self._host)
        self._cut_between([self._pick(self._replicas).ip], self._world.ips)

    def _hold(self, process: Process, for_s: float = math.inf) -> None:
        process.hold(self._world.loop.now_s + for_s)
        self._undo.callback(process.resume)

    def _brief_s(self) -> float:
        """Return a duration below down-after, and mark the fault as mild."""
        for_s = (0.3 + 0.6 * self.fault.strength) * self._world.setup.down_after_s
        self.is_mild, self._detail = True, f"{for_s:.1f} s"
        return for_s

    def _pause(self) -> None:
        is_brief = self._is_leader and self.fault.pick % 3 == 0
        self._hold(self._process, self._brief_s() if is_brief else math.inf)

    def _stutter(self) -> None:
        process, loop = self._process, self._world.loop
        for number in range(40):
            pause = lambda: process.hold(loop.now_s + 0.3 * self.fault.strength)  # noqa: E731
            self._undo.callback(loop.system.later(0.4 * number, pause).cancel)

    def _stop_guard(self) -> None:
        self.is_mild = True
        self._hold(self._host.guard)

    def _kill_guard(self) -> None:
        self.is_mild = True
        if self._host.is_open:
            self._host.replace_guard()

    def _clock_jump(self) -> None:
        errors_s, jump_s = self._world.clock_errors_s, self._scaled((-2.5, -0.5, 0.5, 2.5))
        errors_s[self.name], self._detail = jump_s, f"{jump_s:+g} s"
        self._undo.callback(errors_s.pop, self.name, None)
        self.healing_s = abs(jump_s)

    # Disks

    def _disk_stall(self) -> None:
        self.spares_data = self.fault.target == "copier"
        for_s = (self.spares_data and self.fault.hold_s) or self._brief_s()
        self._host.disk.stalled_until_s = self._world.loop.now_s + for_s

    def _slow_disk(self) -> None:
        sync_s = self._scaled((0.05, 0.4, 1.3, 1.3, 4.0))
        self._set(self._host.disk, sync_s=sync_s)
        self._detail = f"{sync_s:g} s for a sync"
        # A PING can wait for two syncs, and a Sentinel reconnects after half of down-after.
        self.is_mild |= sync_s < min(0.5, self._world.setup.down_after_s / 4)

    def _full_disk(self) -> None:
        self.is_mild = False
        self._undo.callback(self._revive, self._host)
        self._set(self._host.disk, is_full=True)

    def _no_inodes(self) -> None:
        self.is_mild = True
        self._set(self._host.disk, has_inodes=False)

    # The network

    def _everyone(self) -> list[str]:
        return [*self._world.ips, *SERVERS, *SCHEDULERS]

    def _cut_paths(self, paths: Iterable[Path]) -> None:
        cut = [(source, target) for source, target in paths if source != target]
        self._network.cut(cut)
        self._paths += cut
        self._has_hit_host, self.healing_s = self.fault.restarts, RETURN_S

    def _cut_between(self, side: list[str], others: list[str]) -> None:
        others = [name for name in others if name not in side]
        self._cut_paths([*itertools.product(side, others), *itertools.product(others, side)])

    def _partition_host(self) -> None:
        """Cut the host off. In a storm, a server and a scheduler are on its side."""
        beside = [] if self.fault.hold_s is None else [self._pick(SERVERS), self._pick(SCHEDULERS)]
        self.processes |= {*beside}
        self._cut_between([self.name, *beside], self._everyone())

    def _partition_any(self) -> None:
        rng = random.Random(self.fault.pick)
        for one, other in itertools.combinations(self._world.ips, 2):
            if rng.random() < 0.45:
                self._cut_between([one], [other])
                self._detail += f"{', ' * bool(self._detail)}{one} from {other}"

    def _cut_links(self) -> None:
        """Cut the paths between the hosts for which ``pick`` has a bit, the leader's first."""
        copiers_first = sorted(self._replicas, key=lambda host: host.node.upstream.state == "up")
        ips = [host.ip for host in (self._leader, *copiers_first)]
        paths = [
            p for n, p in enumerate(itertools.permutations(ips, 2)) if self.fault.pick >> n & 1
        ]
        self._detail = ", ".join(f"{source} to {target}" for source, target in paths)
        self._cut_paths(paths)

    def _one_way_cut(self) -> None:
        is_deaf, others = self.fault.pick % 2, self._everyone()
        self._detail = "nothing arrives" if is_deaf else "nothing leaves"
        self._cut_paths((other, self.name) if is_deaf else (self.name, other) for other in others)

    def _cable(self) -> None:
        other = self._pick(self._replicas).ip
        self.is_mild, self._detail = True, f"to {other}"
        self._cut_between([self.name], [other])

    def _cut(self) -> None:
        is_worker = self.fault.target == "worker"
        self._cut_between([self.name], list(SERVERS) if is_worker else self._world.ips)
        if is_worker:
            # gRPC keeps one attempt to connect open, and TCP doubles its pause during the cut.
            self.healing_s += self.fault.hold_s or 0.0

    def _slow(self) -> None:
        slowed_s = self._network.slowed_s
        for path in (
            p for other in self._world.ips for p in ((self.name, other), (other, self.name))
        ):
            slowed_s[path] = 0.3 * self.fault.strength
            self._undo.callback(slowed_s.pop, path, None)

    def _links(self, others: list[str]) -> list[End]:
        """Return the target's ends of its open connections to other hosts."""
        ends = [end for end in self._network.ends if end.process.host == self.name]
        return [e for e in ends if e.peer and e.peer.process.host in set(others) - {self.name}]

    def _dropped_links(self) -> None:
        """Silence the open connections to the store's hosts. New connections pass."""
        for end in self._links(self._world.ips):
            for each in filter(None, (end, end.peer)):
                each.is_dropped = True
        self.is_mild |= needs_old_links(self.fault)
        self.wait_s = DROPPED_LINKS_S

    def _reset(self) -> None:
        for end in self._links(self._everyone()):
            end.reset()

    def _lost_replies(self) -> None:
        """Reset a share of the target's connections just before a reply would be sent."""
        rng, ips = random.Random(self.fault.pick), self._world.ips
        until_s = self._world.loop.now_s + (self.fault.hold_s or 1.0)

        def loses(end: End, _message: object) -> bool:
            caller, callee = end.peer and end.peer.process.host, end.process.host
            is_hit = (caller == self.name and callee in ips) or end.address[
                0
            ] == callee == self.name
            if is_hit and self._world.loop.now_s < until_s and rng.random() < 0.2:
                end.reset()
            return end.is_closed

        self.wait_s = until_s - self._world.loop.now_s
        self._network.interceptors.append(loses)
        self._undo.callback(self._network.interceptors.remove, loses)

    # Operators

    def _order(self, *words: str) -> None:
        host = self._pick(self._world.hosts)
        self._detail = f"by the Sentinel {host.ip}"
        earlier, loop = host.sentinel.epoch, self._world.loop

        def order() -> None:
            # A Sentinel rejects the order while it reconnects to the nodes after a new term.
            if host.sentinel.epoch == earlier:
                host.order_failover(*words)

        for number in range(ORDERS_COUNT):
            self._undo.callback(loop.system.later(0.2 * number, order).cancel)

    def _command(self, *words: object, host: Host | None = None) -> None:
        host = host or self._host
        if host.is_open:
            host.node.process.later(0.0, host.command, *words)

    def _failover(self) -> None:
        self._order("COORDINATED")

    def _failover_plain(self) -> None:
        self._order()

    def _failover_lagging(self) -> None:
        """Have the Sentinels promote a replica that has missed the last writes."""
        self._cut_between([self.name], [self._leader.ip])
        self._priorities()
        self._undo.callback(
            self._world.loop.system.later(0.2 + self.fault.strength, self._order).cancel
        )

    def _priorities(self) -> None:
        self._command("CONFIG", "SET", "replica-priority", 1)
        self._undo.callback(self._command, "CONFIG", "SET", "replica-priority", 100)

    def _promote(self) -> None:
        self._command("REPLICAOF", "NO", "ONE")

    def _writes_rejected(self) -> None:
        setting: Callable[[int], None] = lambda count: self._command(  # noqa: E731
            "CONFIG", "SET", "min-replicas-to-write", count
        )
        setting(9)
        self._undo.callback(setting, len(self._world.hosts) // 2)

    def _script_flush(self) -> None:
        self.is_mild = True
        self._host.node.scripts.clear()

    def _client_kill(self) -> None:
        self.is_mild = True
        for kind in ("normal", "pubsub", "replica"):
            self._command("CLIENT", "KILL", "TYPE", kind)
