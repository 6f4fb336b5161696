"""Level 3 without a fault: a task that is ready is delivered to a worker that waits (G14)."""

from __future__ import annotations

import pytest

from ddq.store.schema.scripts import load_scripts
from tests.bugs.registry import BUGS, texts_of
from tests.profiles import seeds
from tests.stateful.delivery import late_deliveries

BUG = next(bug for bug in BUGS if bug.name == "a wake-up is dropped")
UNLIMITED = next(bug for bug in BUGS if bug.name == "a bound on leases is ignored")


@pytest.mark.parametrize("seed", seeds(20))
def test_a_ready_task_is_delivered_in_any_order_of_events(engine, seed):
    found, waited_count = late_deliveries(engine, seed)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize("limits", [(1, 0), (0, 25)], ids=str)
@pytest.mark.parametrize("seed", seeds(3))
def test_a_limited_topic_delivers_as_soon_as_it_may(engine, seed, limits):
    """By a lease that ends, or when the pace allows it; the safety scan would come too late."""
    found, waited_count = late_deliveries(engine, seed, limits)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize("key_limit", [1, 2])
@pytest.mark.parametrize("seed", seeds(2))
def test_a_task_is_delivered_as_soon_as_its_key_has_room(engine, seed, key_limit):
    found, waited_count = late_deliveries(engine, seed, key_limit=key_limit)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize(
    ("limits", "says"),
    [((1, 0), "its share of max_leased 1"), ((0, 2), "sooner than the rate limit")],
    ids=str,
)
def test_a_limit_that_is_ignored_is_found(engine, limits, says):
    found, _ = late_deliveries(engine, 0, limits, scripts=load_scripts(texts_of(UNLIMITED)))
    assert says in found[-1]


def test_without_its_wake_up_it_would_not_be(engine):
    with BUG.patch():
        assert "a worker waited for it" in BUG.directed(engine, None)
