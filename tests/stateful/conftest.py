"""A store of its own for each test process."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from ddq.store.runtime.embedded import EmbeddedStore


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Thousands of planned faults would be logged as warnings."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.fixture(scope="session")
def stateful_socket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The socket of a server that only these tests use."""
    folder: Path = tmp_path_factory.mktemp("stateful")
    with asyncio.Runner() as runner:
        store = EmbeddedStore(folder)
        runner.run(store.start())
        try:
            yield str(store.socket_path)
        finally:
            runner.run(store.stop())


@pytest.fixture
def connect_machine(stateful_socket: str, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Return a function that points a kind of QueueMachine at the store."""
    # The machine sets the store's clock, but a server times its replies by the real clock.
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)

    def connect(kind: type) -> type:
        monkeypatch.setattr(kind, "socket", stateful_socket, raising=False)
        return kind

    return connect


@pytest.fixture
def start_machine(
    connect_machine: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., Any]]:
    """Yield a function that starts a machine whose rules the test calls, without Hypothesis."""
    monkeypatch.setattr("tests.stateful.machine.event", lambda _: None)
    with ExitStack() as stack:

        def start(kind: type, limits: list[int] | None = None) -> Any:
            machine = connect_machine(kind)()
            stack.callback(machine.teardown)
            if limits:
                machine.first_limits(limits)
            machine.first_leader()
            return machine

        yield start
