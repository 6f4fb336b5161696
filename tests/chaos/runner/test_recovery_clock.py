"""Only the Sentinels' delays and the documented waits postpone the deadline of a round."""

from unittest import mock

import pytest

from chaos.clusters import ClusterError, NodeKind, StoreNode
from chaos.faults import Mode
from chaos.plan.plan import RunPlan
from chaos.runner import recovery_clock
from chaos.runner.copies import Copies
from chaos.runner.recovery_clock import (
    COPY,
    FAILOVER,
    MASTER_DOWN,
    RETURNED,
    STARTING,
    RecoveryClock,
)

SECOND_NS = 1_000_000_000
DATA = [StoreNode(f"d{n}", NodeKind.DATA, f"h{n}", f"ip{n}", 1) for n in range(3)]
SENTINELS = [StoreNode(f"s{n}", NodeKind.SENTINEL, f"h{n}", f"ip{n}", 2) for n in range(3)]
DOWN, ELECTING = {"flags": "s_down,master"}, {"flags": "master,failover_in_progress"}
ORDERED = {"flags": "master,failover_in_progress,force_failover"}
AT_REST = {"ip": "ip0", "flags": "master", "last-ok-ping-reply": "900", "config-epoch": "3"}


class Store:
    """Never in sync. Until a given time, the Sentinels report a state, or a node is silent."""

    data, sentinels, quorum, down_after_ms, has_terms = DATA, SENTINELS, 2, 2_000, True
    wait_until_in_sync = mock.AsyncMock(side_effect=ClusterError)

    def __init__(self, state, until_s):
        self.state, self.until_s, self.now_s = state, until_s, 0.0

    async def command(self, node, *_words, **_options):
        state = self.state if self.now_s <= self.until_s else {}
        state = state(self.now_s) if callable(state) else state
        if state.get("silent") == node.name:
            raise ConnectionRefusedError
        return [word for pair in (AT_REST | state).items() for word in pair]

    async def sleep(self, seconds):
        self.now_s += seconds

    async def timed(self, write_error=None, is_done=None, **nodes):
        bounds = RunPlan("storm", 1, Mode.QUORUM).bounds()
        probe = mock.AsyncMock(side_effect=write_error)
        clock = RecoveryClock(self, bounds, lambda: int(self.now_s * SECOND_NS), probe, **nodes)
        with mock.patch("asyncio.sleep", self.sleep):
            self.is_done = await clock.run(is_done)
        return clock.deadline_ns / SECOND_NS, set(clock.postponed_ms)


@pytest.mark.parametrize(
    ("state", "until_s", "deadline_s", "reasons"),
    [
        ({}, 0, 8, set()),
        (DOWN, 2, 8, set()),
        (DOWN, 5, 10, {MASTER_DOWN}),
        (DOWN, 999, 12, {MASTER_DOWN}),
        ({"last-ok-ping-reply": "2500"}, 999, 12, {MASTER_DOWN}),
        (lambda now_s: ORDERED if now_s % 4 > 1 else {}, 999, 12, {recovery_clock.ORDERED}),
        (lambda now_s: ORDERED if now_s > 9 else {}, 999, 8, set()),
        (ORDERED, 10, 15, {FAILOVER}),
        (ELECTING, 10, 15, {FAILOVER}),
        (ELECTING | {"failover-state": "reconf_slaves"}, 999, 8, set()),
        ({"silent": "d1"}, 999, 12, {STARTING}),
        ({"silent": "d1"}, 9.9, 15, {STARTING, recovery_clock.RETURNED}),
        ({"silent": "d0"}, 999, 8, set()),
    ],
)
async def test_each_postponement_has_a_name_and_a_limit(state, until_s, deadline_s, reasons):
    store = Store(state, until_s)
    assert await store.timed(lost=frozenset(DATA[:1])) == (deadline_s, reasons)
    assert store.now_s == deadline_s + 3


@pytest.mark.parametrize(
    ("state", "has_terms", "reason"),
    [
        (ELECTING, True, FAILOVER),
        ({"ip": "ip1"}, True, recovery_clock.SLOW_MASTER),
        ({}, False, recovery_clock.EVERY_NODE),
    ],
)
async def test_a_round_that_stays_postponed_ends_before_its_deadline(state, has_terms, reason):
    store = Store(state, 999)
    store.has_terms = has_terms
    deadline_s, reasons = await store.timed(slow=frozenset(DATA[1:2]))
    assert store.now_s < deadline_s < 40
    assert reasons == {reason}


@pytest.mark.parametrize(("write_error", "deadline_s"), [(None, 15), (TimeoutError, 8)])
async def test_a_failover_does_not_move_a_missed_deadline(write_error, deadline_s):
    store = Store(lambda now_s: ELECTING if now_s > 9 else {}, 10)
    assert (await store.timed(write_error))[0] == deadline_s


class DividedStore(Store):
    """The Sentinel s2 has a view of its own."""

    def __init__(self, view, is_ordered):
        super().__init__(lambda now_s: ORDERED if is_ordered(now_s) else {}, 999)
        self.view = view

    async def command(self, node, *words, **options):
        if node != SENTINELS[2]:
            return await super().command(node, *words, **options)
        return [word for pair in (AT_REST | self.view).items() for word in pair]


@pytest.mark.parametrize(
    ("view", "is_ordered", "deadline_s"),
    [
        ({"ip": "ip1"}, lambda now_s: 9 < now_s <= 10, 15),
        ({"ip": "ip1"}, lambda now_s: now_s > 9, 19.25),
        ({"ip": "ip1"}, lambda _: False, 8),
        ({"ip": "ip1", "config-epoch": "2"}, lambda now_s: 9 < now_s <= 10, 8),
    ],
    ids=["one order", "endless orders", "no order", "a Sentinel lags"],
)
async def test_a_late_order_counts_once_if_the_sentinels_dispute_an_epoch(
    view, is_ordered, deadline_s
):
    assert (await DividedStore(view, is_ordered).timed())[0] == deadline_s


class CopyingStore(Store):
    """Its master d0 lists each replica as copying until the time in ``copies_s``."""

    def __init__(self, copies_s, state=None):
        super().__init__(state or {}, 999)
        self.copies_s = copies_s

    async def command(self, node, *words, **options):
        if words[0] != "INFO":
            return await super().command(node, *words, **options)
        states = ["online" if self.now_s > end_s else "wait_bgsave" for end_s in self.copies_s]
        lines = [f"slave{n}:ip=ip{n + 1},port=1,state={state}" for n, state in enumerate(states)]
        return "\r\n".join(["slave_read_only:1", *(lines if node == DATA[0] else [])])

    async def watched(self, mode=Mode.QUORUM, lost=(), **options):
        return await self.timed(copies=Copies(self, mode), lost=frozenset(lost), **options)


@pytest.mark.parametrize(
    ("copies_s", "mode", "lost", "deadline_s", "reasons"),
    [
        ((20, 40), Mode.QUORUM, [], 25.25, {COPY, RETURNED}),
        ((20, 40), Mode.ALL, [], 45.25, {COPY, RETURNED}),
        ((20, 0), Mode.QUORUM, DATA[2:], 25.25, {COPY, RETURNED}),
        ((20, 0), Mode.QUORUM, [], 8, set()),
        ((0, 20), Mode.QUORUM, DATA[2:], 8, set()),
        ((9, 0), Mode.QUORUM, [], 14.25, {RETURNED}),
    ],
    ids=["both copy", "all", "host lost", "majority in sync", "copy to a lost host", "joins"],
)
async def test_a_copy_postpones_only_if_writes_wait(copies_s, mode, lost, deadline_s, reasons):
    assert await CopyingStore(copies_s).watched(mode, lost) == (deadline_s, reasons)


@pytest.mark.parametrize(("copies_s", "deadline_s"), [((20,), 25.25), ((0,), 8), ((), 8)])
async def test_a_replica_that_the_master_does_not_list_is_not_in_sync(copies_s, deadline_s):
    assert (await CopyingStore(copies_s).watched())[0] == deadline_s


@pytest.mark.parametrize(("slow", "deadline_s"), [(DATA[2], 25.25), (DATA[1], 8)])
async def test_a_slow_replica_does_not_stand_in_for_a_healthy_one_that_copies(slow, deadline_s):
    assert (await CopyingStore((20, 0)).watched(slow=frozenset({slow})))[0] == deadline_s


async def test_a_round_whose_copies_never_end_is_judged():
    store = CopyingStore((999, 999))
    assert await store.watched(write_error=TimeoutError) == (60, {COPY})
    assert store.now_s == 63


async def test_a_storm_without_slow_copies_allows_no_time_for_them():
    assert await CopyingStore((20, 20)).timed() == (8, set())


@pytest.mark.parametrize(("named", "deadline_s"), [("ip1", 15), ("ip0", 8)])
async def test_a_late_order_counts_only_if_the_sentinels_choice_copies(named, deadline_s):
    store = CopyingStore(
        (99, 0), lambda now_s: {"ip": named} | (ORDERED if 9 < now_s <= 10 else {})
    )
    assert (await store.watched())[0] == deadline_s


@pytest.mark.parametrize(
    ("copy_s", "write_error", "ended"),
    [(20, None, (True, 20.25)), (999, None, (False, 97)), (20, TimeoutError, (False, 11))],
)
async def test_the_wait_for_all_nodes_outlasts_a_copy_while_writes_work(copy_s, write_error, ended):
    store = CopyingStore((copy_s, 0))
    is_done = mock.AsyncMock(side_effect=lambda: store.now_s > copy_s)
    await store.watched(write_error=write_error, is_done=is_done)
    assert (store.is_done, store.now_s) == ended
