"""TCP between simulated processes: ordered connections, latency, cuts and silent drops."""

from __future__ import annotations

import asyncio
import hashlib
import math
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

from chaos.simulation.machine.loop import Loop, Process, Step

Address = tuple[str, int]
Path = tuple[str, str]
"""From one host to another."""

RETRANSMIT_S = 0.2
"""Data that a cut has held back arrives within this time after the cut. Real TCP backs off."""
SYN_RETRY_S = 1.0
_CLOSE = object()


def _ignore(*_: object) -> None:
    pass


class End:
    """One end of a connection. A message is bytes, or any object between simulated programs.

    Attributes:
        address: the listener's address.
        peer: the other end; None until the connection is established.
        is_dropped: whether a firewall discards all that this end sends, for good.
        first_lost_s: when the firewall discarded the first message.
    """

    def __init__(self, network: Network, process: Process, address: Address) -> None:
        self.process, self.address = process, address
        self.peer: End | None = None
        self.on_open: Callable[[], object] = _ignore
        self.on_message: Callable[[Any], object] = _ignore
        self.on_close: Callable[[], object] = _ignore
        self.is_closed = self.is_dropped = False
        self.first_lost_s = math.inf
        self._network = network
        self._unsent: list[object] = []
        self._arrival_s, self._unheard_s = 0.0, math.inf

    def send(self, message: object) -> None:
        """Send a message, after the process has stopped being held."""
        if self.is_closed:
            return
        if self.process.is_held:
            self.process.soon(self.send, message)
        elif not any(intercepts(self, message) for intercepts in self._network.interceptors):
            self._unsent.append(message)
            self.transmit()

    def close(self, *, discards: bool = False) -> None:
        """Close this end. The peer learns of that after the earlier messages, unless discarded."""
        if not self.is_closed:
            self.is_closed = True
            self._network.ends.pop(self, None)
            self._unsent = [_CLOSE] if discards else [*self._unsent, _CLOSE]
            self.transmit()

    def reset(self) -> None:
        """Close the connection under both its processes."""
        if not self.is_closed:
            self.close(discards=True)
            self.process.soon(self.on_close)

    def transmit(self) -> None:
        """Put the unsent messages on their way, unless the path is cut."""
        network, peer = self._network, self.peer
        if peer is None or not self._unsent:
            return
        if self.is_dropped:
            self.first_lost_s = min(self.first_lost_s, network.loop.now_s)
            return
        loop, path = network.loop, (self.process.host, peer.process.host)
        # A sender that gets no acknowledgement soon only repeats its first packet.
        is_unheard = network.cuts.get(path[::-1])
        self._unheard_s = min(self._unheard_s, loop.now_s) if is_unheard else math.inf
        if network.cuts.get(path) or loop.now_s > self._unheard_s + RETRANSMIT_S:
            network.waiting[self] = None
            return
        arrival_s = loop.now_s + network.latency_s(self.process, peer.process)
        self._arrival_s = max(self._arrival_s, arrival_s)
        for message in self._unsent:
            step = Step(peer.process, peer.receive, (message,))
            loop.schedule(self._arrival_s, step, is_timer=False)
        self._unsent.clear()

    def receive(self, message: object) -> None:
        """Hand a message that has arrived to the process."""
        if self.is_closed:
            return
        self._network.trace(self.process, message)
        if message is _CLOSE:
            self.is_closed = True
            del self._network.ends[self]
            self.on_close()
        else:
            self.on_message(message)


class Network:
    """Connects the processes of one loop, and serves the loop's ``create_connection``.

    Args:
        delays_s: the shortest and the longest time that a message travels.

    Attributes:
        cuts: how many faults block each path.
        slowed_s: the extra latency of each path.
        ends: the open ends of all connections.
        interceptors: see each message, and swallow it by returning True.
        sent_counts: the messages and connections from each process to each other process.
    """

    def __init__(self, loop: Loop, seed: int, delays_s: tuple[float, float]) -> None:
        self.loop, self.delays_s, self._seed = loop, delays_s, seed
        self.cuts: Counter[Path] = Counter()
        self.slowed_s: dict[Path, float] = {}
        self.ends: dict[End, None] = {}
        self.waiting: dict[End, None] = {}
        self.interceptors: list[Callable[[End, Any], bool]] = []
        self.listeners: dict[Address, tuple[Process, Callable[[End], object]]] = {}
        self.sent_counts: Counter[tuple[str, str]] = Counter()
        self._randoms: dict[tuple[str, str], random.Random] = {}
        self._digest, self.is_traced = hashlib.sha256(), True
        loop.create_connection = loop.create_unix_connection = self.create_connection  # type: ignore[method-assign,assignment]

    @property
    def digest(self) -> str:
        """Return a digest of all deliveries: their times, their receivers and their bytes."""
        return self._digest.hexdigest()[:16]

    def trace(self, receiver: Process, message: object) -> None:
        """Add a delivery to the digest."""
        if self.is_traced:
            self._digest.update(f"{self.loop.now_s.hex()} {receiver.name}".encode())
            if type(message) is bytes:
                self._digest.update(message)

    def latency_s(self, sender: Process, receiver: Process) -> float:
        """Draw the latency of a message."""
        # With a generator for each pair, the order in which a process loops over a set of
        # addresses changes nothing, and a fault that is left out changes little.
        pair = sender.name, receiver.name
        if (rng := self._randoms.get(pair)) is None:
            rng = self._randoms[pair] = random.Random(f"{self._seed} {pair}")
        self.sent_counts[pair] += 1
        shortest_s, longest_s = self.delays_s
        extra_s = self.slowed_s.get((sender.host, receiver.host), 0.0)
        return shortest_s + (longest_s - shortest_s) * rng.random() ** 2 + extra_s

    def reaches(self, one: str, other: str) -> bool:
        """Return whether packets pass between two hosts in both directions."""
        return not (self.cuts.get((one, other)) or self.cuts.get((other, one)))

    def cut(self, paths: list[Path]) -> None:
        """Discard the packets on these paths."""
        self.cuts.update(paths)

    def heal(self, paths: list[Path]) -> None:
        """Undo ``cut``."""
        self.cuts.subtract(paths)
        waiting, self.waiting = self.waiting, {}
        for end in waiting:
            self.loop.system.later(RETRANSMIT_S, end.transmit)

    def add(self, name: str, host: str) -> Process:
        """Return a new process, whose connections and ports close when it is killed."""
        process = Process(self.loop, name, host)

        def close() -> None:
            for end in self.ends_of(process):
                end.close(discards=True)
            self.listeners = {a: each for a, each in self.listeners.items() if each[0].is_alive}

        process.on_exit.append(close)
        return process

    def ends_of(self, process: Process) -> list[End]:
        """Return the open ends of a process."""
        return [end for end in self.ends if end.process is process]

    def connect(self, process: Process, address: Address) -> End:
        """Begin a connection. Messages wait until it is open, and a refusal closes it."""
        end = End(self, process, address)
        self.ends[end] = None
        self.loop.system.soon(self._send_syn, end, SYN_RETRY_S)
        return end

    def _send_syn(self, end: End, retry_s: float) -> None:
        if end.is_closed:
            return
        system, host = self.loop.system, end.address[0]
        if end.process.is_alive and not self.reaches(end.process.host, host):
            system.later(retry_s, self._send_syn, end, 2 * retry_s)
            return
        listener = self.listeners.get(end.address)
        receiver = listener[0] if listener else Process(self.loop, f"{host}:{end.address[1]}", host)
        system.later(2 * self.latency_s(end.process, receiver), self._establish, end)

    def _establish(self, end: End) -> None:
        listener = self.listeners.get(end.address)
        if end.is_closed or listener is None or not end.process.is_alive:
            end.reset()
            return
        # The kernel completes the handshake, even for a process that is held.
        process, accept = listener
        end.peer = End(self, process, end.address)
        end.peer.peer, self.ends[end.peer] = end, None
        process.soon(accept, end.peer)
        end.process.soon(end.on_open)
        end.transmit()

    async def open(self, address: Address) -> End:
        """Connect the running process, or raise ConnectionRefusedError."""
        end, settled = self.connect(self.loop.current, address), asyncio.Event()
        end.on_open = end.on_close = settled.set
        try:
            await settled.wait()
        except asyncio.CancelledError:
            end.close()
            raise
        if end.is_closed:
            raise ConnectionRefusedError(111, f"Connect call failed {address}")
        return end

    async def create_connection(
        self, factory: Callable[[], Any], host: str, port: int = 0, **_: object
    ) -> tuple[asyncio.Transport, Any]:
        """See asyncio.AbstractEventLoop. A Unix socket has the port 0."""
        end, protocol = await self.open((host, port)), factory()
        return _Transport(end, protocol), protocol


class _Transport(asyncio.Transport):
    def __init__(self, end: End, protocol: Any) -> None:
        super().__init__()
        self._end, self._protocol = end, protocol
        self._unread: list[bytes] | None = None
        end.on_message, end.on_close = self._receive, self._lose
        protocol.connection_made(self)

    def _receive(self, data: bytes) -> None:
        if self._unread is None:
            self._protocol.data_received(data)
        else:
            self._unread.append(data)

    def _lose(self) -> None:
        self._protocol.connection_lost(None)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def pause_reading(self) -> None:
        self._unread = self._unread or []

    def resume_reading(self) -> None:
        unread, self._unread = self._unread, None
        if unread:
            self._end.process.soon(self._receive, b"".join(unread))

    def is_reading(self) -> bool:
        return self._unread is None and not self._end.is_closed

    def is_closing(self) -> bool:
        return self._end.is_closed

    def write(self, data: Any) -> None:
        self._end.send(bytes(data))

    def close(self) -> None:
        if not self._end.is_closed:
            self._end.close()
            self._end.process.soon(self._lose)

    abort = close
