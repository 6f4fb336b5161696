"""Fixtures that apply by themselves."""

import gc
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ddq.client.rpc.clock import SystemTiming
from ddq.store.schema.scripts import load_scripts
from tests.stalls.clock import SteadyClock
from tests.support.store import CLOCK_KEY, CLOCK_LUA, StoreServer

STEADY = frozenset(Path(__file__).with_name("steady.txt").read_text().splitlines())

RETRIES_UNTIL_ITS_DEADLINE = "test_tasks_flow_while_the_write_fails_and_the_write_is_retried"

POSTPONED_COUNT = 200
"""Collections of the middle generation after which a test gets a full collection after all."""


@pytest.fixture(autouse=True)
def postponed_collection() -> Iterator[None]:
    """Move full garbage collections, which stop all threads, to the gaps between tests."""
    young, middle, old = gc.get_threshold()
    gc.set_threshold(young, middle, gc.get_count()[2] + POSTPONED_COUNT)
    yield
    young, middle, _ = gc.get_threshold()
    # A few new containers make Python decide now whether a full collection is due.
    gc.set_threshold(1, middle, old)
    _ = set(), set(), set()
    gc.set_threshold(young, middle, old)


@pytest.fixture(autouse=True)
def patient_attempts(request: pytest.FixtureRequest) -> None:
    """Give a client's last attempt more real time than the random rest of its deadline."""
    test = request.node
    has_fake_timing = test.nodeid.startswith("tests/client/") and "timing" in request.fixturenames
    if has_fake_timing or test.name == RETRIES_UNTIL_ITS_DEADLINE:
        request.getfixturevalue("monkeypatch").setattr("ddq.client.rpc.call.ATTEMPT_MIN_S", 10.0)


@pytest.fixture(autouse=True)
def steady_time(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run the tests that steady.txt lists on a SteadyClock."""
    name = request.node.nodeid
    if not STEADY & {name.partition("::")[0], name.partition("[")[0]}:
        yield
        return
    has_store = "store_server" in request.fixturenames
    store = request.getfixturevalue("store_server") if has_store else None
    clock = SteadyClock()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ddq.server.workers.tracker.monotonic", clock.monotonic)
        patch.setattr("ddq.store.worker_directory.monotonic", clock.monotonic)
        patch.setattr("ddq.worker.heartbeater.time", clock)
        patch.setattr(SystemTiming, "monotonic_s", clock.monotonic)
        patch.setattr(SystemTiming, "wall_ms", clock.now_ms)
        patch.setattr(time, "monotonic", clock.monotonic)
        patch.setattr(time, "sleep", clock.sleep)
        patch.setattr(threading.Event, "wait", lambda *a, **k: clock.wait(*a, **k))  # noqa: PLW0108
        with clock.running(_share_with_store(clock, store, patch) if store else lambda: None):
            yield


def _share_with_store(
    clock: SteadyClock, store: StoreServer, patch: pytest.MonkeyPatch
) -> Callable[[], object]:
    """Put new servers and their scripts on the clock; return the function that sends the time."""
    scripts = load_scripts({"clock": CLOCK_LUA})
    patch.setattr("ddq.store.runtime.open.default_scripts", lambda: scripts)
    patch.setattr("ddq.store.runtime.open.SystemClock", lambda: clock)
    return lambda: store.sync.set(CLOCK_KEY, clock.now_ms())
