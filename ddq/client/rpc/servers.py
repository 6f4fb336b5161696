"""Finds the other servers behind a client's address, for when its server has lost the store."""

from __future__ import annotations

import asyncio
import re
import socket
from dataclasses import dataclass

from ddq.client.proxy import proxy_of
from ddq.errors import NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown

STORE_LOST = (StoreUnreachable, WriteOutcomeUnknown, NotEnoughReplicas)
"""The errors of a server whose route to the store is closed, is silent, or leads only to a replaced
master. Not RollbackDetected or ClockUnsafe, which another server might merely fail to notice."""

_NAME = re.compile(r"(?:dns:(?:///|/)?)?(?P<authority>(?P<host>[\w.-]+)(?::(?P<port>\w+))?)")
_DEFAULT_PORT = 443


@dataclass(frozen=True, slots=True)
class Server:
    """One of several servers: its own gRPC target, and the name for requests and TLS."""

    target: str
    authority: str


class Servers:
    """The servers of an address list, or of a name that the system's resolver can look up."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._turns: list[Server] = []

    async def others(self, current: Server | None) -> list[Server]:
        """Return the servers to try instead of ``current``, the least recently tried first.

        gRPC does not tell which server it has chosen. For None that is taken to be the first, which
        is put last instead of being left out.
        """
        found = await self._find()
        if len({*found, current} - {None}) <= 1:
            return []
        new = [each for each in found if each not in self._turns]
        self._turns = new + [each for each in self._turns if each in found]
        if current is None:
            self.tried(found[0])
        return [each for each in self._turns if each != current]

    def tried(self, server: Server) -> None:
        """Put a server behind the others."""
        self._turns.remove(server)
        self._turns.append(server)

    async def _find(self) -> list[Server]:
        scheme, _, rest = self._address.partition(":")
        if scheme in {"ipv4", "ipv6"}:
            entries = [*dict.fromkeys(filter(None, rest.lstrip("/").split(",")))]
            return [Server(f"{scheme}:{each}", entries[0]) for each in entries]
        name = _NAME.fullmatch(self._address)
        if name is None or scheme in {"unix", "unix-abstract"} or proxy_of(self._address):
            return []
        try:
            records = await asyncio.get_running_loop().getaddrinfo(
                name["host"], name["port"] or _DEFAULT_PORT, type=socket.SOCK_STREAM
            )
        except (OSError, UnicodeError, RuntimeError):
            # The last means that the process is exiting, and can start no thread for the lookup.
            return []
        targets = (
            f"ipv6:[{host}]:{port!s}" if family == socket.AF_INET6 else f"ipv4:{host}:{port!s}"
            for family, _, _, _, (host, port, *_) in records
        )
        return [Server(each, name["authority"]) for each in dict.fromkeys(targets)]
