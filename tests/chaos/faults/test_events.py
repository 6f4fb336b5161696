"""Faults that are timed by events, and that do not wait for a healthy store."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from chaos.faults import FaultContext, kind
from chaos.faults.events import replicates, sleep_until
from chaos.faults.nemesis import FaultPhase, Schedule, Step, play
from chaos.faults.targets import picked
from tests.chaos.faults.test_faults import run, running

LONG_MS = 90_000


async def test_a_failover_has_each_event_and_a_kill_lasts_until_the_node_has_rejoined(tmp_path):
    cluster = SentinelCluster(folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS)
    async with running(cluster) as context:
        for target, names in {"replica-host": "h2 h3", "sentinel": "s1 s2 s3"}.items():
            assert {await picked(context, target, n) for n in range(3)} == set(names.split())
        kill = Step("kill", "master", settle=False, pick=0, rejoin=True)
        told, *happened = await asyncio.gather(
            run(context, replace(kill, until="election", hold_ms=LONG_MS)),
            *(sleep_until(context, each, LONG_MS) for each in ("selection", "switch", "return")),
        )
        assert happened == [True] * 3
        assert {"until": "election"} in [event.evidence for event in told]
        assert await replicates(cluster, cluster.data[0])


async def test_a_fault_does_not_wait_beyond_its_limits():
    never = asyncio.Event().wait
    fault, told = mock.AsyncMock(inject=never), []
    context = FaultContext(mock.Mock(unavailable={}), confirmed_write=never)
    step = Step("kill", "master", settle=False, on="write", wait_ms=1, limit_ms=1)
    stuck = replace(kind("kill"), make=lambda *_: fault)
    with mock.patch("chaos.faults.nemesis.kind", return_value=stuck):
        await play(Schedule(((step,),), 1_000), context, told.append)
    assert [(event.phase, event.evidence) for event in told] == [
        (FaultPhase.BEGUN, {}),
        (FaultPhase.DID_NOT_HAPPEN, {"why": "it timed out"}),
        (FaultPhase.HEALED, {}),
    ]
    fault.heal.assert_awaited_once()


def test_an_unknown_event_is_rejected_with_the_known_ones():
    text = Schedule(((Step("kill", "master", on="eclipse"),),), 1_000).to_json()
    with pytest.raises(ValueError, match="'eclipse' is no event; there are election, "):
        Schedule.from_json(text)
