"""A replica that kept running through a long outage, and that no Sentinel promotes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from chaos.drills.world import REPLICA
from chaos.eventually import eventually
from ddq.errors import Unavailable
from ddq.node.decision import SentinelAnswer, Wait
from ddq.node.position import State
from ddq.node.promotion import Exclusion, exclusion
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.step import MakeElectable, Restart, Route, next_step
from ddq.node.without_terms.survey import COMPARE_HINT, Survey, take_survey
from tests.node.test_cold_start import CONTROL, assert_nothing_is_lost
from tests.node.test_cold_start_decision import CURRENT, MASTER, STALE, TRUNCATED, A, B, C

VIEW = SentinelAnswer(A, 2, 1, frozenset({B, C}), excluded={C: Exclusion.LINK_DOWN})
STRANDED = Survey(A, {A: MASTER, B: CURRENT, C: State.RUNNING}, [VIEW] * 3)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({}, None),
        ({"master-link-down-time": 53_000}, None),
        ({"master-link-down-time": 54_000}, Exclusion.LINK_DOWN),
        ({"slave-priority": 0}, Exclusion.PRIORITY),
        ({"flags": "s_down,slave"}, Exclusion.SILENT),
        ({"flags": "slave,disconnected"}, Exclusion.SILENT),
        ({"last-ok-ping-reply": 5_001}, Exclusion.SILENT),
        ({"info-refresh": 5_001}, Exclusion.SILENT),
    ],
)
def test_sentinels_conditions(changed, expected) -> None:
    master = {"down-after-milliseconds": 5_000}
    replica = {**REPLICA, "master-link-down-time": -1_000, **changed}
    assert exclusion(master, replica) is None
    assert exclusion({**master, "s-down-time": 3_000}, replica) is expected


@pytest.mark.parametrize(
    ("first", "second", "survivor", "expected"),
    [
        (MASTER, CURRENT, CURRENT, {A: Restart("it has the newest data")}),
        (TRUNCATED, CURRENT, STALE, {B: Restart("it has the newest data", Route.ELECTION)}),
        (TRUNCATED, STALE, CURRENT, {A: MakeElectable(C)}),
        (TRUNCATED, State.UNREACHABLE, STALE, {}),
        (MASTER, CURRENT, None, {}),
    ],
)
def test_only_the_newest_data_restarts_the_store(first, second, survivor, expected) -> None:
    reports = {A: first, B: second, C: State.RUNNING}
    survey = replace(STRANDED, reports=reports, survivors={C: survivor} if survivor else {})
    steps = {node: next_step(survey, node, sentinels_count=3) for node in survey.positions}
    assert {node: step for node, step in steps.items() if not isinstance(step, Wait)} == expected
    assert f"cannot elect {C}, because it lost its master" in survey.advice()
    assert COMPARE_HINT in survey.advice()


@pytest.mark.parametrize(
    ("views", "advice"),
    [
        ([VIEW, VIEW, replace(VIEW, excluded={})], "can elect"),
        ([VIEW, VIEW], "Start every Sentinel"),
        ([replace(VIEW, excluded={C: Exclusion.SILENT})] * 3, "auth-pass"),
        ([replace(VIEW, excluded={C: Exclusion.PRIORITY})] * 3, "replica-priority 100"),
        ([replace(VIEW, excluded={}, has_quorum=False)] * 3, "for a quorum"),
    ],
)
def test_a_replica_that_may_still_be_promoted_is_left_to_the_sentinels(views, advice) -> None:
    assert STRANDED.stranded == {C}
    survey = replace(STRANDED, views=views, silent=["does not answer"] * (3 - len(views)))
    assert not survey.stranded
    assert advice in survey.advice()


@pytest.mark.slow
async def test_a_survivor_with_the_only_copy_of_a_write_becomes_master(tmp_path) -> None:
    store = SentinelCluster(
        folder=tmp_path,
        sentinel_periods_ms=FAST_PERIODS_MS,
        failover_timeout_ms=2_000,
        appendfsync="no",
    )
    try:
        await store.start()
        for sentinel in store.sentinels:
            await store.kill(sentinel)
        *lost, survivor = store.data
        for sequence in ("1", "51"):
            await store.command(lost[0], "HSET", CONTROL, "sequence", sequence)
        await store.until(lambda: store.in_sync(lost[0], store.data[1:]), 60, "not in sync")
        for node in lost:
            await store.kill(node)
            await store.truncate_log(node, 5)

        async def has_been_alone_for_long() -> bool:
            info = await store.replication(survivor)
            return int(info.get("master_link_down_since_seconds", 0)) > 11

        async def is_stranded() -> bool:
            sentinels = Sentinels([(each.ip, each.port) for each in store.sentinels], "mymaster")
            return survivor.address in (await take_survey(sentinels, None)).survivors

        await store.until(has_been_alone_for_long, 60, "the link is still up")
        for sentinel in store.sentinels:
            await store.restart(sentinel)
        await eventually(is_stranded, 60, ignoring=(Unavailable,), poll_s=0.2)
        for node in lost:
            await store.restart(node)
        await store.wait_for_master(lost[0], timeout_s=90)
        await assert_nothing_is_lost(store)
    finally:
        await store.stop()


@pytest.mark.parametrize("named", [A, C])
def test_a_replica_that_was_promoted_during_the_survey_is_not_called_unknown(named) -> None:
    switched = replace(STRANDED, views=[SentinelAnswer(named, 2, 1, frozenset({A, B}))] * 3)
    assert "switched to another master" in next_step(switched, A, sentinels_count=3).why
