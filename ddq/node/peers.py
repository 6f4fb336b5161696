"""The protocol by which waiting data nodes tell each other how recent their data is.

It runs on the data port. A request is one line, ``VERB PROOF``, where PROOF is a hash of the
password. A waiting node replies with ``+`` and JSON, and closes the connection. A running server
replies with an "unknown command" error, which shows that it is running.

With ``DDQ-HELLO PROOF IP:PORT`` a node introduces itself to the master that the Sentinels report,
in case neither ``--peers`` nor a Sentinel lists it.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import json
import ssl
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import asdict
from typing import Any

from ddq.node.causes import CLOSED, describe
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State, decode_starts

POSITION = b"DDQ-POSITION"
ELECT = b"DDQ-ELECT"
HELLO = b"DDQ-HELLO"
TIMEOUT_S = 2.0
_REPLY_MAX_BYTES = 256 * 1024 * 1024
_PING = b"$4\r\nPING\r\n"
_HANDSHAKE_MAX_LINES = 100


def _proof(password: str | None) -> bytes:
    # Send a hash, not the password: a running server quotes an unknown command's arguments in its
    # error.
    return hashlib.sha256(f"ddq node {password or ''}".encode()).hexdigest().encode()


async def _request(node: str, words: list[bytes], tls: Tls | None) -> bytes:
    ip, _, port = node.rpartition(":")
    context: ssl.SSLContext | None = tls.client_context() if tls else None
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection(
            ip, int(port), limit=_REPLY_MAX_BYTES, ssl=context
        )
        with contextlib.closing(writer):
            writer.write(b" ".join(words) + b"\r\n")
            return await reader.readline()


async def query(
    node: str, password: str | None, verb: bytes = POSITION, tls: Tls | None = None
) -> Report:
    """Send one request to the node at ip:port, and return its report."""
    report, _ = await _query_with_cause(node, password, verb, tls)
    return report


async def _query_with_cause(
    node: str, password: str | None, verb: bytes, tls: Tls | None
) -> tuple[Report, str | None]:
    try:
        line = await _request(node, [verb, _proof(password)], tls)
        if not line:
            return State.UNREACHABLE, CLOSED
        if line.startswith(b"-"):
            return State.RUNNING, None
        document = json.loads(line[1:])
        return _decode(document), document.get("cause")
    except ConnectionRefusedError:
        return State.UNREACHABLE, None
    except OSError as error:
        return State.UNREACHABLE, describe(error, tls=tls is not None)
    except (ValueError, KeyError, TypeError):
        return State.UNREACHABLE, "does not respond like a data node; check the address and TLS"


async def query_all(
    nodes: Iterable[str],
    password: str | None,
    tls: Tls | None = None,
    causes: dict[str, str] | None = None,
) -> dict[str, Report]:
    """Return the report of each node.

    Args:
        causes: receives the entries of ``Survey.causes``.
    """
    ordered = sorted(nodes)
    queries = (_query_with_cause(node, password, POSITION, tls) for node in ordered)
    results = dict(zip(ordered, await asyncio.gather(*queries), strict=True))
    if causes is not None:
        causes.update({node: cause for node, (_, cause) in results.items() if cause})
    return {node: report for node, (report, _) in results.items()}


async def introduce(own: str, node: str, password: str | None, tls: Tls | None) -> None:
    """Tell a waiting node that the node at ``own`` exists."""
    with contextlib.suppress(OSError, ValueError):
        await _request(node, [HELLO, _proof(password), own.encode()], tls)


async def respond(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    *,
    password: str | None,
    handle: Callable[[bytes], Awaitable[Report]],
    hear: Callable[[str], object] | None = None,
    problem: str | None = None,
) -> None:
    """Serve one connection to the data port of a waiting node.

    Requests outside this protocol are not served, so that Sentinels and clients consider the node
    down.

    Args:
        handle: returns this node's report for a request's verb.
        hear: called with the ip:port of a node that introduces itself or tries to replicate.
        problem: why this node is stuck, for a report that is only a State.
    """
    with contextlib.closing(writer), contextlib.suppress(OSError, ValueError, EOFError):
        async with asyncio.timeout(TIMEOUT_S):
            verb, _, rest = (await reader.readline()).strip().partition(b" ")
            proof, _, address = rest.partition(b" ")
            allowed = hmac.compare_digest(proof, _proof(password))
            if verb in {POSITION, ELECT}:
                reply = _encode(await handle(verb), problem) if allowed else _encode(State.DENIED)
                writer.write(b"+%s\r\n" % reply)
                await writer.drain()
            elif hear and verb == HELLO and allowed:
                hear(address.decode())
            elif hear and verb == b"*1" and (node := await _replica(reader, writer, password)):
                hear(node)


async def _replica(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, password: str | None
) -> str | None:
    """Read a replica's handshake and return its address; None for any other client."""
    if await reader.readexactly(len(_PING)) != _PING:
        return None
    # A replica continues its handshake after NOAUTH, and no client mistakes the error for health.
    writer.write(b"-NOAUTH this data node does not serve yet\r\n")
    # The replica pipelines AUTH and its REPLCONF options. "capa" is the last option.
    words: list[bytes] = []
    while b"capa" not in words and len(words) < _HANDSHAKE_MAX_LINES:
        words.append((await reader.readuntil(b"\r\n"))[:-2])
    if password and not any(hmac.compare_digest(word, password.encode()) for word in words):
        return None
    # In RESP a length line precedes each value, so an option's value is two lines after its name.
    options = dict(zip(words, words[2:], strict=False))
    ip = options.get(b"ip-address", b"").decode() or writer.get_extra_info("peername")[0]
    return f"{ip}:{int(options.get(b'listening-port', b''))}"


def _encode(report: Report, problem: str | None = None) -> bytes:
    if isinstance(report, Position):
        return json.dumps(asdict(report)).encode()
    cause = problem and f"keeps its port closed: {problem}"
    return json.dumps({"state": report.name, "cause": cause}).encode()


def _decode(document: Any) -> Report:
    if "state" in document:
        return State[document["state"]]
    return Position(
        shards={name: (int(at[0]), int(at[1])) for name, at in document["shards"].items()},
        empty=document["empty"],
        followed=document["followed"],
        master_since_ms=document["master_since_ms"],
        starts=decode_starts(document["starts"]),
        ran_here=document["ran_here"],
        peers=tuple(document["peers"]),
        heard=tuple(document["heard"]),
        min_replicas_count=int(document["min_replicas_count"]),
        problem=document["problem"],
    )
