"""Builds the drivers under test, and asks them for their features."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from chaos.application.run import START_TIMEOUT_S
from chaos.clusters import ClusterError
from chaos.systems.drivers import install
from ddq.base.child import launched
from ddq.client.access import VARIABLES
from tests.conformance.server import Server

CLIENTS = ("ddq-python", "ddq-go", "ddq-ts")
_FEATURE_VARIABLES = ("GRACE_MS", "HANDLER", "LEASE_MS", "NAME_SERVER", "PREFETCH", "SLOTS")


class _Ready(msgspec.Struct):
    features: list[str] = []


@dataclass(eq=False)
class Driver:
    """A driver's command, and the optional parts of the protocol that it implements."""

    name: str
    command: Sequence[str]
    features: list[str] = field(default_factory=list)

    async def ask_for_features(self, server: Server, folder: Path) -> None:
        """Read the `ready` line of a producer. The situations report a driver that cannot start."""
        (token_file := folder / "token").write_text(server.token)
        process = await asyncio.create_subprocess_exec(
            *launched([*self.command, "producer"]),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            env=os.environ | environment(server.dev.address, token_file, "features"),
        )
        assert process.stdout is not None
        try:
            line = await asyncio.wait_for(process.stdout.readline(), START_TIMEOUT_S)
            self.features = msgspec.json.decode(line, type=_Ready).features
        except (TimeoutError, msgspec.DecodeError) as error:
            print(f"{self.name} wrote no valid `ready` line: {error!r}", flush=True)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.communicate()


def build(client: str) -> Driver:
    """Return the driver of one of CLIENTS, or of a command line."""
    if client == "ddq-python":
        return Driver(client, [sys.executable, "-m", "tests.conformance.python_driver"])
    queue = install(client)
    if not queue.command:
        raise ClusterError(f"{client} has no driver for this suite; use ddq-python")
    return Driver(queue.name, queue.command)


def environment(address: str, token_file: Path, topic: str) -> dict[str, str]:
    """Return a driver's variables. Empty ones hide those of the user's shell."""
    unset = [*VARIABLES.values(), *_FEATURE_VARIABLES]
    given = {"DDQ_ADDRESS": address, "DDQ_TOKEN_FILE": str(token_file), "TOPIC": topic}
    return dict.fromkeys(unset, "") | given
