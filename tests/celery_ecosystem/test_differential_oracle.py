"""The differential test's oracle on written journals, and the reach of its plans."""

import pytest

from tests.celery_ecosystem.differential import oracle
from tests.celery_ecosystem.differential.journal import Event
from tests.celery_ecosystem.differential.plan import POOLS, Plan, Task, draw
from tests.celery_ecosystem.test_differential import SEEDS

RUN = "entered started ended left"


def journal(text):
    """Parse events of the form [WORKER:]KIND[:TASK], 0.2 s apart. The defaults are w1 and t."""
    of_worker = {"launched", "warm", "cold", "killed", "abandoned", "stopping", "stalled"}
    events = []
    for position, word in enumerate(f"launched publishing {text}".split()):
        parts = word.split(":")
        worker = parts.pop(0) if parts[0] == "w2" else "w1"
        kind, task = (*parts, "" if parts[0] in of_worker else "t")[:2]
        events.append(Event(kind, worker, task, position / 5))
    return events


def faults(ack, on_ddq, on_redis=RUN, pool="solo", countdown_s=0):
    plan = Plan(0, pool, 1, (("publish", Task("t", ack, countdown_s=countdown_s)),))
    return [fault.text for fault in oracle.faults(plan, journal(on_redis), journal(on_ddq))]


@pytest.mark.parametrize(
    ("ack", "events"),
    [
        ("early", RUN),
        ("early", "entered started killed"),
        ("early", "entered started cold left"),
        ("early", "accepted killed"),
        ("early", f"entered skipped {RUN}"),
        ("early", "entered skipped entered killed"),
        ("early", "revoked entered skipped"),
        ("early", "entered revoked started ended"),
        ("early", "entered warm stopping started ended left w2:entered w2:started w2:ended"),
        ("late", f"{RUN} {RUN}"),
        ("late", "entered started cold acked"),
        ("late", f"revoked {RUN}"),
        ("late", f"revoked stalled left:u left:u {RUN}"),
    ],
)
def test_the_oracle_allows(ack, events):
    assert faults(ack, events) == []


@pytest.mark.parametrize(
    ("ack", "events", "fault"),
    [
        ("early", "killed", "no worker took it"),
        ("early", "entered skipped killed", "skipped it"),
        ("early", "entered skipped accepted cold", "skipped it"),
        ("early", "entered started warm", "dropped it"),
        ("early", "entered warm abandoned", "dropped it"),
        ("early", "entered killed w2:entered w2:skipped", "skipped it"),
        ("late", "entered started killed", "did not come again"),
        ("late", "entered started cold", "did not come again"),
        ("early", f"{RUN} {RUN}", "ran again"),
        ("early", "entered started killed w2:entered w2:started w2:ended", "ran again"),
        ("early", f"revoked {RUN}", "revoked"),
        ("early", f"entered skipped revoked {RUN}", "revoked"),
        ("late", f"revoked left:u left:u {RUN}", "revoked"),
        ("late", "revoked w2:launched w2:entered w2:started", "revoked"),
        ("late", f"entered:u warm stopping left:u {RUN}", "stopping worker"),
    ],
)
def test_the_oracle_rejects(ack, events, fault):
    (found,) = faults(ack, events)
    assert fault in found


def test_a_task_must_wait_for_its_countdown():
    assert faults("early", RUN, countdown_s=1) == ["started before its countdown was over"]


def test_a_loss_on_redis_excuses_only_the_same_cause():
    assert not faults("early", "killed", on_redis="killed")
    assert faults("early", "entered skipped", on_redis="killed")


@pytest.mark.parametrize("pool", POOLS)
def test_each_pool_meets_each_ending_with_and_without_a_stall(pool):
    found = set()
    for seed in range(200):
        is_stalled = False
        for verb, *arguments in draw(seed, pool).operations:
            is_stalled = {"stall": True, "resume": False}.get(verb, is_stalled)
            if verb in {"warm", "cold", "kill"}:
                found.add((verb, arguments[1], is_stalled))
    assert len(found) == 3 * 2 * 2


@pytest.mark.parametrize("pool", POOLS)
def test_the_fixed_seed_ends_a_container_while_acks_are_in_flight(pool):
    assert any(
        f"stall store\n  release\n  warm {worker} container" in str(draw(SEEDS[pool], pool))
        for worker in ("w1", "w2")
    )
