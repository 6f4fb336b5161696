"""Finds the other servers behind a client's address, for when its server is of no use."""

from __future__ import annotations

import asyncio
import re
import socket
from dataclasses import dataclass

from ddq.client.proxy import proxy_of, targets_of
from ddq.errors import NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown

STORE_LOST = (StoreUnreachable, WriteOutcomeUnknown, NotEnoughReplicas)
"""The errors of a server whose route to the store is closed, is silent, or leads only to a replaced
master. Not RollbackDetected or ClockUnsafe, which another server might merely fail to notice."""

_NAME = re.compile(r"(?:dns:(?:///|/)?)?(?P<authority>(?P<host>[\w.-]+)(?::(?P<port>\w+))?)")
_DEFAULT_PORT = 443


@dataclass(frozen=True, slots=True)
class Server:
    """A gRPC target, and the name for requests and TLS; gRPC derives an empty name itself."""

    target: str
    authority: str
    is_proxied: bool = False


class Servers:
    """The servers of an address list, or of a name that the system's resolver can look up.

    Attributes:
        preferred: where a new channel connects; gRPC chooses among the servers of its target.
        is_split: gRPC cannot take a list through a proxy, so each server needs its own channel.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._turns: list[Server] = []
        targets = targets_of(address)
        self._listed: list[Server] = []
        # gRPC would look for a whole list in a server's certificate.
        authority = targets[0].partition(":")[2] if targets != [address] else ""
        if authority:
            self._listed = [Server(each, authority, bool(proxy_of(each))) for each in targets]
        whole = Server(address, authority, bool(proxy_of(address)))
        self.is_split = whole.is_proxied and bool(self._listed)
        self.preferred = self._listed[0] if self.is_split else whole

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
        name = _NAME.fullmatch(self._address)
        is_socket = self._address.startswith(("unix:", "unix-abstract:"))
        if name is None or is_socket or self.preferred.is_proxied:
            return self._listed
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
