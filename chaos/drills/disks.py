"""Drills the start of a data node whose disk is lost or stale, in each role, on simulated hosts."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations, product

from chaos.drills.catalogue import Damage, Role
from chaos.drills.world import Disk, Host, Sentinel, World

_HOSTS_COUNTS = (3, 5)
_SHARDS = "xy"


def disk_problem(role: Role, damage: Damage) -> str:
    """Play every variant of one damage, and return the first failure or an empty string."""
    for count, master in product(_HOSTS_COUNTS, range(3)):
        for order, forgets in _starts(role):
            try:
                _play(_running(count, master), role, damage, order, forgets=forgets)
            except AssertionError as error:
                boots = f", booted in the order {', '.join(order)}" if order else ""
                files = ", with new Sentinel files" if forgets else ""
                return f"{error} ({count} hosts, host {master + 1} was master{boots}{files})"
    return ""


def _starts(role: Role) -> Iterator[tuple[tuple[str, ...], bool]]:
    """Yield each boot order of a cold start, and whether the Sentinels have lost their files."""
    if role in {Role.MASTER, Role.REPLICA}:
        yield (), False
    else:
        yield from product(permutations(("master", "current", "stale")), (False, True))


def _running(count: int, master: int) -> World:
    """Return a store that has confirmed writes, and whose host number ``master`` leads."""
    world = World(count, with_peers=True)
    _boot(world, world.hosts)
    _write(world)
    if master:
        # The simulated Sentinels promote the last running replica.
        down = [world.hosts[0], *world.hosts[master + 1 :]]
        for host in down:
            world.stop_node(host)
        _boot(world, [])
        _boot(world, down)
    _write(world)
    return world


def _play(
    world: World, role: Role, damage: Damage, order: tuple[str, ...], *, forgets: bool
) -> None:
    master = world.master()
    assert master is not None, "the store has no master"
    stale, *current = world.replicas(master)
    victim = {Role.MASTER: master, Role.LAST_MASTER: master, Role.CURRENT: current[0]}.get(
        role, stale
    )
    if order:
        world.stop_node(stale)
        _write(world)
    for host in world.hosts if order else ():
        world.stop_node(host)
        world.stop_sentinel(host)
        if forgets:
            host.sentinel = Sentinel(world.first)
    world.stop_node(victim)
    victim.disk = _damaged(victim, damage)
    hosts = {"master": [master], "current": current, "stale": [stale]}
    for name in order:
        _boot(world, hosts[name])
    _boot(world, world.hosts)
    master = world.master()
    assert master is not None, "the store stays down although all hosts are up"
    assert world.confirmed <= set(master.disk.writes), f"{master.address} lacks confirmed writes"
    waiting = [host.address for host in world.hosts if not host.running]
    assert not waiting, f"{', '.join(waiting)} did not join the store"
    _write(world)


def _damaged(host: Host, damage: Damage) -> Disk:
    match damage:
        case Damage.EMPTY:
            return Disk()
        case Damage.TRUNCATED:
            return host.disk.truncated(1)
        case Damage.OLDER:
            return next(disk for disk in host.older_disks if disk.writes)


def _boot(world: World, hosts: list[Host]) -> None:
    for host in hosts:
        host.sentinel_up = True
        world.start_node(host)
    world.settle()


def _write(world: World) -> None:
    for shard in _SHARDS:
        assert world.write(shard), "the store confirms no write"
