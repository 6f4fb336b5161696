"""Hands the shared fixtures to every test."""

from __future__ import annotations

import gc
import signal
from functools import cache
from importlib import metadata

import pytest

from tests import profiles
from tests.stalls.fixtures import patient_attempts, postponed_collection, steady_time
from tests.support.fixtures import (
    controlled_store,
    damaged_queue,
    open_store_here,
    queue,
    server,
    store_process,
    store_server,
)

pytest_plugins = ["tests.tiers", "tests.support.simulation"]

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell has it ignored by what a script starts in the background, and so would the processes
    # that tests start and interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(autouse=True, scope="session")
def _cached_versions():
    """Read each package's version once: redis-py reads its own from disk for every connection."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(metadata, "version", cache(metadata.version))
        yield


@pytest.fixture(autouse=True)
def _unfrozen():
    """Undo a command's gc.freeze(): Hypothesis warns if the collector cannot see its state."""
    gc.unfreeze()


__all__ = [
    "controlled_store",
    "damaged_queue",
    "open_store_here",
    "patient_attempts",
    "postponed_collection",
    "profiles",
    "queue",
    "server",
    "steady_time",
    "store_process",
    "store_server",
]
