"""The rows of the durability matrix: one fault each, and the modes that promise to lose nothing."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from chaos.clusters import Ability
from chaos.faults import KINDS, Mode
from chaos.faults.model import EVERY, NO_MODE, QUORUM
from chaos.faults.nemesis import Schedule, Step
from chaos.measure.matrix.columns import Column
from chaos.plan.scenarios.scenario import scaled, step

SHORTEST, LONGEST = 1.0, 3.0
"""Of pauses and cuts, as multiples of down-after."""
BLIND_FOR = 4.0
"""For so many down-afters longer clients see no Sentinel: an old master takes as long to step down
as Sentinel takes to tell it."""
BOOT_GAP_MS = 3_000
"""The longest time between the first two boots of a cold start."""

Tracks = Callable[[float], list[list[Step]]]


@dataclass(frozen=True, slots=True)
class MatrixRow:
    """One fault.

    Attributes:
        claimed: modes that promise to lose nothing under it.
        tracks: of the step at this share of the row, 0 to 1; times in thousandths of down-after.
        steps: of a cell whose mode does not claim it.
        sharded: on a Cluster instead of Sentinel.
        hold_min_ms: the shortest hold, whatever down-after is.
        terms: False if the row's store cannot have terms.
    """

    name: str
    doc: str
    claimed: frozenset[Mode]
    tracks: Tracks
    steps: int = 3
    sharded: bool = False
    hold_min_ms: int = 0
    terms: bool = True

    def applies_to(self, column: Column) -> bool:
        """Return whether the fault can be played on this column's store."""
        return self.terms if column.terms else Ability.GUARD not in self.needs

    def is_claimed_by(self, column: Column) -> bool:
        """Return whether this column promises to lose nothing under the fault."""
        return self.applies_to(column) and column.rule and column.mode in self.claimed

    def schedule(self, n: int, of: int, down_after_ms: int) -> Schedule:
        """Of step ``n`` of ``of``."""
        at = n / (of - 1) if of > 1 else 0.5

        def timed(unscaled: Step) -> Step:
            each = scaled(unscaled, down_after_ms)
            return replace(each, hold_ms=max(self.hold_min_ms, each.hold_ms))

        tracks = tuple(tuple(map(timed, track)) for track in self.tracks(at))
        return Schedule(tracks, down_after_ms)

    @property
    def needs(self) -> frozenset[Ability]:
        """Abilities of the cluster."""
        kinds = {step.kind for track in self.tracks(0.5) for step in track}
        return frozenset().union(*(each.needs for each in KINDS if each.name in kinds))


_step = partial(step, wait=0.0, settle=False)
"""A row's faults start at once by default, and do not wait for the store to recover."""


def _length(at: float) -> float:
    return SHORTEST + (LONGEST - SHORTEST) * at


def _blind(hold: float) -> list[list[Step]]:
    """Clients that see no Sentinel believe in the old master until that refuses them."""
    return [[_step("partition-clients", "sentinels", hold, direction="both")]]


def _cold_start(at: float) -> list[list[Step]]:
    """Boot the stale replica's host from 3 s after the master's to 3 s before it."""
    ahead_ms = round((2 * at - 1) * BOOT_GAP_MS)
    order = "stale,master,current" if ahead_ms > 0 else "master,stale,current"
    return [[_step("cold-start", "all-hosts", 15.0, order=order, gap_ms=abs(ahead_ms))]]


ROWS: tuple[MatrixRow, ...] = (
    MatrixRow(
        "pause",
        "master paused (SIGSTOP) for 1 to 3 down-afters; clients hear from the Sentinels",
        QUORUM,
        lambda at: [[_step("pause", "master", _length(at))]],
    ),
    MatrixRow(
        "pause-blind",
        "the same, with clients that see no Sentinel and stay with the old master",
        QUORUM,
        lambda at: [
            [_step("pause", "master", _length(at))],
            *_blind(_length(at) + BLIND_FOR),
        ],
    ),
    MatrixRow(
        "pause-until-replaced",
        "master paused exactly until a replica is promoted; clients see no Sentinel",
        QUORUM,
        lambda _: [
            [_step("pause-until-replaced", "master", BLIND_FOR, wait=0.1)],
            *_blind(2 * BLIND_FOR),
        ],
        steps=5,
    ),
    MatrixRow(
        "cut",
        "master's host cut off for 1 to 3 down-afters; clients reach both sides",
        QUORUM,
        lambda at: [[_step("partition-short", "master-host", _length(at), clients="both")]],
    ),
    MatrixRow(
        "cut-blind",
        "the same, with clients that see no Sentinel and stay with the old master",
        QUORUM,
        lambda at: [
            [_step("partition-short", "master-host", _length(at), clients="both")],
            *_blind(_length(at) + BLIND_FOR),
        ],
        # Plain WAIT loses writes in one step of ten at most.
        steps=20,
    ),
    MatrixRow(
        "long-cut",
        "master's host cut off for 8 down-afters, with its clients",
        QUORUM,
        lambda _: [
            [_step("partition-host", "master-host", 8.0, direction="both", clients="inside")]
        ],
    ),
    MatrixRow(
        "kill",
        "master killed (SIGKILL), started again 5 down-afters later",
        QUORUM,
        lambda _: [[_step("kill", "master", 5.0)]],
    ),
    MatrixRow(
        "kill-lagging",
        "one replica paused for 0.6 down-afters, master killed in the middle of it",
        QUORUM,
        lambda _: [[_step("pause", "replica", 0.6)], [_step("kill", "master", 5.0, wait=0.5)]],
    ),
    MatrixRow(
        "silent-host",
        "master and its Sentinel stop responding together; the host is rebooted 10 down-afters "
        "later, at least 25 s",
        QUORUM,
        lambda _: [[_step("silent-host", "master-host", 10.0)]],
    ),
    MatrixRow(
        "cold-start",
        "one replica down for 4 s, then the whole store shut down; its host and the master's boot "
        "in either order, the current replica's 15 down-afters later, at least 30 s",
        QUORUM,
        _cold_start,
        hold_min_ms=30_000,
    ),
    MatrixRow(
        "failover-coordinated",
        "SENTINEL FAILOVER … COORDINATED",
        QUORUM,
        lambda _: [[_step("failover", "master", 0.5, coordinated=True)]],
    ),
    MatrixRow(
        "failover-plain",
        "SENTINEL FAILOVER",
        QUORUM,
        lambda _: [[_step("failover-plain", "master", 0.5, coordinated=False)]],
    ),
    MatrixRow(
        "empty-disk",
        "master killed, disk emptied, started at once through ddq node",
        QUORUM,
        lambda _: [[_step("empty-disk", "master", 0.5)]],
    ),
    MatrixRow(
        "truncated-log",
        "master killed, 100 kB of its append-only file gone, started at once through ddq node",
        QUORUM,
        lambda _: [[_step("truncated-log", "master", 0.5, tail_bytes=100_000)]],
    ),
    MatrixRow(
        "full-disk",
        "master's disk full for 2 to 6 down-afters from its first failed write, then freed",
        QUORUM,
        lambda at: [[_step("full-disk", "master", 2 * _length(at), failed_write=True)]],
    ),
    MatrixRow(
        "empty-disk-unguarded",
        "master killed, disk emptied, started at once as a bare valkey-server",
        NO_MODE,
        lambda _: [[_step("returning-master", "master", 0.5, guarded=False)]],
        terms=False,
    ),
    MatrixRow(
        "power-loss",
        "master's host loses its power for 5 down-afters, with what was not synchronized",
        QUORUM,
        lambda _: [[_step("power-loss", "master-host", 5.0)]],
    ),
    MatrixRow(
        "power-loss-everywhere",
        "all hosts lose their power at once, with what was not synchronized",
        QUORUM,
        lambda _: [[_step("power-loss-everywhere", "all-hosts", 1.0)]],
    ),
    MatrixRow(
        "isolate-heal-crash",
        "master's host cut off for 5 down-afters and healed; the next master killed at once",
        QUORUM,
        lambda _: [
            [
                _step("partition-host", "master-host", 5.0, direction="both", clients="both"),
                _step("kill", "master", 5.0, wait=0.3),
            ]
        ],
    ),
    MatrixRow(
        "cut-through-host",
        "{master + one replica} cut from the rest for 6 down-afters",
        QUORUM,
        lambda _: [[_step("partition-through", "master", 6.0, sentinels=0, clients="inside")]],
    ),
    MatrixRow(
        "cut-through-host-and-sentinel",
        "{master + one replica + one Sentinel} cut from the rest for 6 down-afters",
        QUORUM,
        lambda _: [[_step("partition-through", "master", 6.0, sentinels=1, clients="inside")]],
    ),
    MatrixRow(
        "stray-replica",
        "a replica outside data_nodes attached; a configured one behind; master killed",
        QUORUM,
        lambda _: [
            [_step("stray-replica", "master", 8.0)],
            [_step("pause", "replica", 0.6, wait=3.5)],
            [_step("kill", "master", 5.0, wait=4.0)],
        ],
    ),
    MatrixRow(
        "unequal-priorities",
        "Sentinel prefers the replica that is behind; master killed",
        QUORUM,
        lambda _: [
            [_step("priorities", "replica", 8.0, priority=1)],
            [_step("pause", "replica", 0.6, wait=1.0)],
            [_step("kill", "master", 5.0, wait=1.5)],
        ],
    ),
    MatrixRow(
        "clock-ahead",
        "master's clock jumps by an hour for 3 down-afters",
        EVERY,
        lambda _: [[_step("clock-jump", "master", 3.0, offset_ms=3_600_000)]],
    ),
    MatrixRow(
        "cluster-cut",
        "Cluster, {A, A1} cut from {A2, B, C} for 6 node-timeouts",
        QUORUM,
        lambda _: [[_step("partition-through", "master", 6.0, sentinels=0, clients="both")]],
        sharded=True,
        terms=False,
    ),
    MatrixRow(
        "disk-image",
        "master's host cut off and replaced; the other two hosts crash; the replica's host "
        "starts from a disk image taken before the cut, the new master's 5 down-afters later",
        QUORUM,
        lambda _: [[_step("disk-image", "master-host", 5.0)]],
    ),
)
"""In the order of the table."""


def row(name: str) -> MatrixRow:
    """A row by its name; ValueError if there is none."""
    for found in ROWS:
        if found.name == name:
            return found
    names = "; ".join(each.name for each in ROWS)
    raise ValueError(f"no row is called {name!r}; there are: {names}")
