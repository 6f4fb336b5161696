"""The protocol by which waiting data nodes tell each other how recent their data is.

It runs on the data port. A request is one line, ``VERB PROOF``, where PROOF is a hash of the
password. A waiting node replies with ``+`` and JSON, and closes the connection. A running server
replies with an "unknown command" error, which shows that it is running.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

from ddq.node.causes import CLOSED, describe
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State, decode_starts

POSITION = b"DDQ-POSITION"
ELECT = b"DDQ-ELECT"
TIMEOUT_S = 2.0
STUCK = "keeps its port closed"
_REPLY_MAX_BYTES = 256 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class Gates:
    """Both ends of the protocol, with the data nodes' password and TLS settings."""

    password: str | None = field(repr=False)
    tls: Tls | None = None

    @property
    def _proof(self) -> bytes:
        # Send a hash, not the password: a running server quotes an unknown command's arguments in
        # its error.
        return hashlib.sha256(f"ddq node {self.password or ''}".encode()).hexdigest().encode()

    async def query(self, node: str, verb: bytes = POSITION) -> tuple[Report, str | None]:
        """Send one request to the node at ip:port, and return its report and what is wrong with it.

        The latter is the rest of a sentence that begins with the address. It is None for a node
        that is simply not started.
        """
        try:
            line = await self._request(node, verb)
            if not line:
                return State.UNREACHABLE, CLOSED
            return (State.RUNNING, None) if line.startswith(b"-") else _decode(json.loads(line[1:]))
        except ConnectionRefusedError:
            return State.UNREACHABLE, None
        except OSError as error:
            return State.UNREACHABLE, describe(error, tls=self.tls is not None)
        except (ValueError, KeyError, TypeError):
            return State.UNREACHABLE, "does not respond like a data node; check the address and TLS"

    async def _request(self, node: str, verb: bytes) -> bytes:
        ip, _, port = node.rpartition(":")
        context = self.tls.client_context() if self.tls else None
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                ip, int(port), limit=_REPLY_MAX_BYTES, ssl=context
            )
            with contextlib.closing(writer):
                writer.write(b"%s %s\r\n" % (verb, self._proof))
                return await reader.readline()

    async def respond(
        self,
        handle: Callable[[bytes], tuple[Report, str | None]],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        """Serve one connection to the data port of a waiting node.

        Requests outside this protocol are not served, so that Sentinels and clients consider the
        node down.

        Args:
            handle: returns, for a request's verb, this node's report and why it needs an operator.
        """
        with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):
            async with asyncio.timeout(TIMEOUT_S):
                verb, _, proof = (await reader.readline()).strip().partition(b" ")
                if verb in {POSITION, ELECT}:
                    allowed = hmac.compare_digest(proof, self._proof)
                    reply = _encode(*handle(verb)) if allowed else _encode(State.DENIED, None)
                    writer.write(b"+%s\r\n" % reply)
                    await writer.drain()


def _encode(report: Report, problem: str | None) -> bytes:
    # A node of ddq 0.10 cannot read this form of a position. It therefore keeps waiting, and does
    # not restart the store without terms.
    body = {"position": asdict(report)} if isinstance(report, Position) else {"state": report.name}
    return json.dumps({**body, "cause": problem and f"{STUCK}: {problem}"}).encode()


def _decode(document: Any) -> tuple[Report, str | None]:
    if "state" in document:
        return State[document["state"]], document["cause"]
    if "shards" in document:
        return State.UNREACHABLE, "runs ddq 0.10 or older; restart it with this version"
    fields = document["position"]
    fields |= {
        "shards": {name: tuple(at) for name, at in fields["shards"].items()},
        "starts": decode_starts(fields["starts"]),
        "stamp": tuple(fields["stamp"]),
        "peers": tuple(fields["peers"]),
    }
    return Position(**fields), document["cause"]
