"""The sentence that says why a topic is late, for readings that are made up."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from ddq import errors
from ddq.client import (
    Durability,
    HeldTask,
    Receipt,
    ShardStats,
    StoreConnection,
    StoreMaster,
    StoreReplica,
    StoreSickNode,
    StoreStatus,
    TaskCounts,
    Topic,
    TopicSettings,
    TopicStats,
    WorkerInfo,
    WorkerList,
)
from ddq.ops.diagnosis.late_causes import Cause, Reading, explain

NOW = datetime(2030, 1, 1, tzinfo=UTC)
SECOND, MINUTE = timedelta(seconds=1), timedelta(minutes=1)
TIMEOUT = errors.TransportError("DEADLINE_EXCEEDED", metadata={"code": "DEADLINE_EXCEEDED"})
DENIED = errors.PermissionDenied("the token lacks *:read")
LEADS = {"leader_expire_time": NOW + 5 * SECOND}
LIMITED = {"deliveries_limited": True}
UNPROMOTED = {"oldest_ready_age": None, "next_due_time": NOW - MINUTE}


def shard(leased=0, succeeded=0, ready=9, **fields):
    """Return a shard whose oldest ready task is a minute late."""
    counts = TaskCounts(ready + leased + succeeded, 0, ready, leased, 0, succeeded, 0, 0, 0)
    return replace(
        ShardStats(0, counts, 0, 0, None, None, MINUTE, 0, Receipt(None, 0, b"", NOW)), **fields
    )


def reading(*shards, at_s=0.5):
    counts = replace(shards[0].counts, leased=sum(each.counts.leased for each in shards))
    return Reading(TopicStats(counts, shards), at_s)


def topic(*, name="sms", paused=False, shards=1, **settings):
    return Topic(name, b"", shards, TopicSettings(**settings), paused, False, 1, NOW)


def worker(slots=4, busy=0, held=None, **fields):
    tasks = (HeldTask("a", NOW),) * min((busy or 0) if held is None else held, 5)
    full = slots is not None and slots == busy
    return replace(
        WorkerInfo("i", "w", "a:1", "", "", slots, busy, full, False, NOW, False, tasks), **fields
    )


def why(latest, *workers, before=None, listed=None, **settings):
    return explain(
        reading(latest),
        earlier=reading(before or latest, at_s=0.0),
        topic=topic(**settings),
        workers=listed or WorkerList(workers, truncated=False, list_time=NOW),
    )


GONE = worker(busy=2, gone=True, last_seen_time=NOW - 45 * SECOND)
ABANDONED = shard(2, next_lease_expire_time=NOW + MINUTE, **LIMITED)
RATE = {"max_leases_per_second": 1_000}
CASES = {
    "paused before all else": (
        lambda: why(shard(1, next_due_time=NOW - MINUTE, **LIMITED), paused=True, max_leased=1),
        Cause.PAUSED,
        "`ddq topics resume sms`",
    ),
    "a name like a flag": (
        lambda: why(shard(), paused=True, name="-a"),
        Cause.PAUSED,
        "`ddq topics resume -- -a`",
    ),
    "no scheduler yet": (lambda: why(shard(**UNPROMOTED)), Cause.NO_SCHEDULER, "`ddq scheduler`"),
    "no scheduler any more": (
        lambda: why(shard(**UNPROMOTED, leader_expire_time=NOW - SECOND)),
        Cause.NO_SCHEDULER,
        "Late by 1m because",
    ),
    "an expired lease fills the limit": (
        lambda: why(shard(1, next_lease_expire_time=NOW - MINUTE, **LIMITED), max_leased=1),
        Cause.NO_SCHEDULER,
        "",
    ),
    "a leader that is behind": (
        lambda: why(shard(**UNPROMOTED, **LEADS)),
        Cause.SCHEDULER_BEHIND,
        "behind or has just stopped",
    ),
    "a flood without a worker": (
        lambda: why(shard(next_due_time=NOW - MINUTE, **LEADS)),
        Cause.NO_WORKER,
        "",
    ),
    "no worker": (lambda: why(shard()), Cause.NO_WORKER, "start a worker"),
    "no worker, and unused limits": (
        lambda: why(shard(), max_leased=1, **RATE),
        Cause.NO_WORKER,
        "",
    ),
    "a killed worker": (lambda: why(shard(2), GONE), Cause.NO_WORKER, "seen 45s ago"),
    "a stopping worker": (
        lambda: why(shard(4), worker(busy=4, draining=True)),
        Cause.NO_WORKER,
        "stopping",
    ),
    "an unlisted worker holds tasks": (lambda: why(shard(3), GONE), Cause.UNKNOWN, "just started"),
    "an unlisted worker finishes tasks": (
        lambda: why(shard(0, 7), before=shard()),
        Cause.UNKNOWN,
        "just started",
    ),
    "a worker that has fallen silent": (
        lambda: why(shard(4), worker(busy=4, last_seen_time=NOW - 17 * SECOND)),
        Cause.UNKNOWN,
        "seen for 17s",
    ),
    "full workers": (
        lambda: why(shard(8), worker(busy=4), worker(busy=4), GONE),
        Cause.SLOTS_BUSY,
        "(8 slots on 2 workers)",
    ),
    "full since its first report": (
        lambda: why(shard(4), worker()),
        Cause.SLOTS_BUSY,
        "(4 slots on 1 worker)",
    ),
    "between two tasks": (
        lambda: why(shard(19, 9), worker(20, 19), before=shard(19)),
        Cause.SLOTS_BUSY,
        "(20 slots on 1 worker)",
    ),
    "full with another topic": (
        lambda: why(shard(1), worker(busy=4, held=1)),
        Cause.SLOTS_BUSY,
        "3 in use for other topics",
    ),
    "full without stated slots": (
        lambda: why(shard(1), worker(None, None, full=True)),
        Cause.SLOTS_BUSY,
        "(1 worker)",
    ),
    "unstated slots": (
        lambda: why(shard(5), worker(busy=4), worker(None, None)),
        Cause.UNKNOWN,
        "does not state its slots",
    ),
    "free slots, nothing moves": (
        lambda: why(shard(1), worker(busy=1)),
        Cause.UNKNOWN,
        "1 worker last reported 1 of 4 slots busy, and the topic has 1 lease.",
    ),
    "catching up below the limits": (
        lambda: why(shard(1, 50), worker(), before=shard(), max_leased=9, **RATE),
        Cause.UNKNOWN,
        "are taking tasks",
    ),
    "workers not readable": (lambda: why(shard(), listed=DENIED), Cause.UNKNOWN, DENIED.message),
    "topic not readable": (
        lambda: explain(reading(shard()), topic=DENIED),
        Cause.UNKNOWN,
        DENIED.message,
    ),
    "lease limit": (
        lambda: why(shard(2, **LIMITED), worker(busy=2), max_leased=2, **RATE),
        Cause.LEASE_LIMIT,
        "update sms --max-leased N`",
    ),
    "a lease limit with unknown workers": (
        lambda: why(shard(2, **LIMITED), listed=DENIED, max_leased=2),
        Cause.LEASE_LIMIT,
        f"is used up, and the workers could not be listed ({DENIED.message}).",
    ),
    "a lease limit with full workers": (
        lambda: why(shard(4, **LIMITED), worker(busy=4), max_leased=4),
        Cause.LEASE_LIMIT,
        "is used up, and 1 worker last reported 4 of 4 slots busy.",
    ),
    "a dead worker fills the lease limit": (
        lambda: why(ABANDONED, GONE, max_leased=2),
        Cause.NO_WORKER,
        "is used up (2 leases, next expiry in 1m).",
    ),
    "a dead worker fills the lease limit beside its replacement": (
        lambda: why(ABANDONED, GONE, worker(), max_leased=2),
        Cause.LEASE_LIMIT,
        "count until they expire (2 leases, next expiry in 1m).",
    ),
    "a dead worker's leases take no slots": (
        lambda: why(ABANDONED, GONE, worker(2), max_leases_per_second=2),
        Cause.RATE_LIMIT,
        "raise it",
    ),
    "just resumed": (
        lambda: why(shard(**UNPROMOTED), worker(), before=shard()),
        Cause.UNKNOWN,
        "0 of 4 slots busy",
    ),
    "lease limit at once": (
        lambda: why(shard(1, oldest_ready_age=SECOND, **LIMITED), worker(busy=1), max_leased=1),
        Cause.LEASE_LIMIT,
        "Late by 1s",
    ),
    "lease limit with short tasks": (
        lambda: why(shard(0, 50), worker(), before=shard(), max_leased=1),
        Cause.LEASE_LIMIT,
        "",
    ),
    "rate limit": (
        lambda: why(shard(1, **LIMITED), worker(), max_leased=2, **RATE),
        Cause.RATE_LIMIT,
        "1,000 per second",
    ),
    "a measured rate limit": (
        lambda: why(shard(0, 480), worker(), before=shard(), **RATE),
        Cause.RATE_LIMIT,
        "",
    ),
    "a reached rate limit while acks are in flight": (
        lambda: why(shard(4, 490), worker(), before=shard(4), **RATE),
        Cause.RATE_LIMIT,
        "",
    ),
    "a slow worker under a rate limit": (
        lambda: why(shard(4, **LIMITED), worker(busy=4), **RATE),
        Cause.SLOTS_BUSY,
        "",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_the_cause_and_its_sentence(case):
    explained, cause, words = CASES[case]
    found = explained()
    assert found.cause is cause, found.sentence
    assert words in found.sentence


@pytest.mark.parametrize("paused", [False, True])
def test_a_topic_that_is_not_late_has_no_sentence(paused):
    for age in (None, 4 * SECOND):
        on_time = shard(oldest_ready_age=age, next_due_time=NOW + MINUTE)
        assert why(on_time, paused=paused, max_leased=1) is None


def test_a_shard_has_only_its_share_of_the_lease_limit():
    seen = reading(shard(oldest_ready_age=None), shard(2, shard=1, **LIMITED))
    found = explain(seen, topic=topic(shards=2, max_leased=5, **RATE))
    assert found.cause is Cause.LEASE_LIMIT


def store(online, *, error="", unconfirmed=0):
    replicas = tuple(StoreReplica(f"r{n}", n < online) for n in range(2))
    connection = StoreConnection("m:1", Durability.QUORUM, False, unconfirmed, "")
    return StoreStatus("sentinel", (StoreMaster("m:1", replicas, error),), (connection,), 3, "", "")


@pytest.mark.parametrize(
    ("error", "status", "words"),
    [
        (errors.WriteOutcomeUnknown("slow"), store(1), "m:1 has 1 of its 2 replicas"),
        (errors.NotEnoughReplicas("too few"), DENIED, "(too few)"),
        (errors.StoreUnreachable("down"), store(0), "(down); restart or reconnect the nodes"),
        (TIMEOUT, store(0), "0 of its 2 replicas"),
        (TIMEOUT, store(2, error="no answer"), "(no answer)"),
        (TIMEOUT, store(2, unconfirmed=3), "`ddq store check`"),
    ],
)
def test_a_failed_reading_names_the_store(error, status, words):
    found = explain(error, store=status)
    assert found.cause is Cause.STORE_NOT_CONFIRMING
    assert words in found.sentence


def test_a_sick_node_is_not_sent_to_restart():
    sick = StoreSickNode("r0", "no-writes", "cannot write to its disk", "free some space")
    sentence = explain(TIMEOUT, store=replace(store(0), sick_nodes=(sick,))).sentence
    assert "r0 cannot write to its disk" in sentence
    assert "restart" not in sentence


def test_the_store_is_not_blamed_without_evidence():
    for status in (store(2), store(1), DENIED, TIMEOUT):
        assert explain(TIMEOUT, store=status) is None
    for error in (DENIED, errors.NotConnected(""), errors.ClockUnsafe("")):
        assert explain(error, store=store(0)) is None


@pytest.mark.slow
def test_ddq_stats_needs_no_package_of_the_console():
    program = (
        "import sys, ddq.cli.stats; print({'starlette', 'jinja2', 'uvicorn'} & {*sys.modules})"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
