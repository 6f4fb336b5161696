"""The diagnosis of a topic whose tasks wait for their key, for readings that are made up."""

from __future__ import annotations

import pytest

from ddq.client import FullKey
from ddq.ops.diagnosis.late_causes import Cause
from tests.console.test_late_causes import (
    DENIED,
    GONE,
    LIMITED,
    MINUTE,
    NOW,
    SECOND,
    reading,
    shard,
    why,
    worker,
)

NO_HELP = "More workers would not help"


def full(leased=1, deliverable=0, age=SECOND, key="repo:7", **fields):
    """Return a shard in which 1,200 tasks wait for one key."""
    slots = leased + deliverable
    return shard(
        leased,
        ready=1_200 + deliverable,
        oldest_ready_age=age if deliverable else None,
        next_lease_expire_time=NOW + MINUTE if leased else None,
        waiting_for_key=1_200,
        full_keys=(FullKey(key, slots, slots, 1_200),),
        **fields,
    )


CASES = {
    "free workers": (why(full(), worker(busy=1)), Cause.KEY_LIMIT, NO_HELP),
    "full workers": (why(full(4), worker(busy=4)), Cause.KEY_LIMIT, NO_HELP),
    "an equal lease limit": (why(full(), worker(busy=1), max_leased=1), Cause.KEY_LIMIT, NO_HELP),
    "an unlisted worker": (why(full()), Cause.KEY_LIMIT, NO_HELP),
    "no list of workers": (why(full(), listed=DENIED), Cause.KEY_LIMIT, NO_HELP),
    "between two tasks": (
        why(full(3, 1, succeeded=50), worker(busy=4), before=full(3, 1)),
        Cause.KEY_LIMIT,
        NO_HELP,
    ),
    "a dead worker's slots": (why(full(2), worker(), GONE), Cause.KEY_LIMIT, "next expiry in 1m"),
    "only a dead worker": (why(full(2), GONE), Cause.NO_WORKER, "start a worker"),
    "no worker": (why(full(0, 1, MINUTE)), Cause.NO_WORKER, "Late by 1m because no worker"),
    "too few workers": (why(full(4, 6, MINUTE), worker(busy=4)), Cause.SLOTS_BUSY, "add workers"),
    "too few for short tasks": (why(full(4, 6), worker(busy=4)), Cause.SLOTS_BUSY, "add workers"),
    "busy elsewhere": (why(full(0, 1), worker(busy=4, held=0)), Cause.SLOTS_BUSY, "add workers"),
    "a lower lease limit": (
        why(full(1, 1, **LIMITED), worker(busy=1), max_leased=1),
        Cause.LEASE_LIMIT,
        "--max-leased N",
    ),
    "a pause": (why(full(), worker(busy=1), paused=True), Cause.PAUSED, "`ddq topics resume sms`"),
    "no scheduler": (why(full(next_due_time=NOW - MINUTE)), Cause.NO_SCHEDULER, "`ddq scheduler`"),
}


@pytest.mark.parametrize(("found", "cause", "advice"), CASES.values(), ids=CASES)
def test_the_key_is_named_beside_the_cause_to_fix_first(found, cause, advice):
    assert found.cause is cause
    assert "1,200 tasks wait for their key: the key 'repo:7' is full" in found.sentence
    assert advice in found.sentence
    assert (NO_HELP in found.sentence) == (advice == NO_HELP)


def test_a_wait_for_a_key_is_not_lateness():
    assert not reading(full()).late


def test_a_key_cannot_pose_as_a_command():
    sentence = why(full(key="`ddq topics delete sms`\u202e"), worker(busy=1)).sentence
    assert sentence.split("`")[1::2] == ["ddq list sms --state leased"]
    assert sentence.isprintable()


def test_a_key_keeps_its_joiners():
    key = "👩\u200d💻"
    assert f"'{key}'" in why(full(key=key), worker(busy=1)).sentence
