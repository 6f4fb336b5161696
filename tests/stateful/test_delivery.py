"""Level 3 without a fault: a task that is ready is delivered to a worker that waits (G14)."""

from __future__ import annotations

from unittest import mock

import pytest

from tests.bugs.registry import BUGS, texts_of
from tests.profiles import seeds
from tests.stateful.delivery import late_deliveries
from tests.stateful.simulate import simulated_scripts

BUG = next(bug for bug in BUGS if bug.name == "a wake-up is dropped")
UNLIMITED = next(bug for bug in BUGS if bug.name == "a bound on leases is ignored")


@pytest.mark.parametrize("seed", seeds(20))
def test_a_ready_task_is_delivered_in_any_order_of_events(stateful_socket: str, seed: int) -> None:
    found, waited_count = late_deliveries(stateful_socket, seed)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize("limits", [(1, 0), (0, 25)], ids=str)
@pytest.mark.parametrize("seed", seeds(3))
def test_a_limited_topic_delivers_as_soon_as_it_may(
    stateful_socket: str, seed: int, limits: tuple[int, int]
) -> None:
    """By a lease that ends, or when the pace allows it; the safety scan would come too late."""
    found, waited_count = late_deliveries(stateful_socket, seed, limits)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize("key_limit", [1, 2])
@pytest.mark.parametrize("seed", seeds(2))
def test_a_task_is_delivered_as_soon_as_its_key_has_room(stateful_socket, seed, key_limit):
    found, waited_count = late_deliveries(stateful_socket, seed, key_limit=key_limit)
    assert not found, found
    assert waited_count >= 5, "the workers did not wait"


@pytest.mark.parametrize(
    ("limits", "says"),
    [((1, 0), "its share of max_leased 1"), ((0, 2), "sooner than the rate limit")],
    ids=str,
)
def test_a_limit_that_is_ignored_is_found(
    stateful_socket: str, limits: tuple[int, int], says: str
) -> None:
    scripts = simulated_scripts(texts_of(UNLIMITED))
    with mock.patch("tests.stateful.quiet.simulated_scripts", return_value=scripts):
        found, _ = late_deliveries(stateful_socket, 0, limits)
    assert says in found[-1]


def test_without_its_wake_up_it_would_not_be(stateful_socket: str) -> None:
    assert BUG.directed is not None
    assert BUG.patch is not None
    with BUG.patch():
        assert "a worker waited for it" in BUG.directed(stateful_socket)
