"""Fits the client and the worker into a simulated process: no sockets, threads or chance."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Coroutine
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from typing import Any

from chaos.simulation.machine.channel import Channel
from chaos.simulation.machine.network import Network

_KEPT_IN_SETS = ("channel.Channel", "stream.CallStream", "stream.RetrieveStream")


def stand_ins(network: Network) -> dict[str, object]:
    """Return the stand-ins by the names of what they replace."""
    numbers = itertools.count()

    def number_of(each: object) -> int:
        """Order a set by when its members were first seen, and not by their addresses."""
        return int(vars(each).setdefault("simulated_number", next(numbers)))

    return {
        "grpc.aio.insecure_channel": partial(Channel, network),
        **{f"ddq.client.rpc.{name}.__hash__": number_of for name in _KEPT_IN_SETS},
        # A simulated host has a name where gRPC needs an IP address, and it has no proxy.
        "ddq.client.rpc.status.address_mistake": lambda _: None,
        "ddq.client.rpc.status.proxy_of": lambda _: None,
        "ddq.worker.worker.run_in_thread": _run_in_task,
        # A nack's text would differ with the path of the checkout, and with each line number.
        "ddq.worker.execution.traceback": SimpleNamespace(format_exception=lambda *_: [""]),
        # The workers of one event loop share their rounds, and all processes share this loop.
        "ddq.worker.poison._rounds": SimpleNamespace(setdefault=lambda _, rounds: rounds),
        # datetime.now does not ask time.time.
        "ddq.app.series.datetime": SimpleNamespace(
            now=lambda zone: datetime.fromtimestamp(time.time(), zone)
        ),
        # A test may have loaded Django or Sentry.
        "ddq.worker.integrations.around_worker": contextlib.nullcontext,
    }


def _run_in_task(
    work: Callable[[], Coroutine[Any, Any, None]], on_end: Callable[[BaseException | None], None]
) -> None:
    task = asyncio.get_running_loop().create_task(work())
    task.add_done_callback(lambda _: on_end(None if task.cancelled() else task.exception()))
