"""What the simulated Valkey and Sentinel share: sessions, RESP, transactions and Pub/Sub."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

import hiredis

from chaos.clusters.resp import ReplyError
from chaos.simulation.machine.disk import Disk
from chaos.simulation.machine.loop import Process
from chaos.simulation.machine.network import End, Network

Words = tuple[str, ...]
"""A command. Each character stands for one byte."""
TEXT = "latin-1"
OK = "OK"
NO_REPLY = object()
RETRY = object()
"""Returned for a command that has to wait. ``Server.retry`` runs it again."""


class Status(str):
    """A reply of one line."""

    __slots__ = ()


class Info(dict[str, Any]):
    """The reply to INFO. A Sentinel reads the fields, and any other client gets their text."""


def encode(reply: Any) -> bytes:
    """Return a reply as RESP2."""
    kind = type(reply)
    if kind is str:
        return b"$%d\r\n%s\r\n" % (len(reply), reply.encode(TEXT))
    if kind is bytes:
        return b"$%d\r\n%s\r\n" % (len(reply), reply)
    if kind is int:
        return b":%d\r\n" % reply
    if kind is list:
        return b"*%d\r\n%s" % (len(reply), b"".join(map(encode, reply)))
    if kind is tuple:
        return _encode_words(reply)
    if kind is Info:
        return encode("".join([f"{name}:{value}\r\n" for name, value in reply.items()]))
    if reply is None:
        return b"$-1\r\n"
    return f"{'+' if kind is Status else '-'}{reply}\r\n".encode(TEXT, "replace")


@lru_cache(1_024)
def _encode_words(words: tuple[Any, ...]) -> bytes:
    return encode(list(words))


def flat(fields: Mapping[str, object]) -> Words:
    """Return alternating names and values."""
    return tuple([str(word) for pair in fields.items() for word in pair])


@lru_cache(256)
def parse(data: bytes) -> tuple[Words, ...]:
    """Return the commands of one write: a RESP pipeline, or one inline command."""
    if not data.startswith(b"*"):
        return (tuple(data.decode(TEXT).split()),)
    reader = hiredis.Reader(encoding=TEXT)
    reader.feed(data)
    return tuple(map(tuple, iter(reader.gets, False)))


class Session:
    """A client's connection. A simulated program sends tuples of Words instead of RESP.

    Attributes:
        queued: the commands of an open transaction.
        offset: the replication offset of its last write.
        waits_until_s: the timeout of its running WAIT.
    """

    def __init__(self, end: End) -> None:
        self.end, self.name, self.last_command = end, "", "NULL"
        self.speaks_resp, self.is_replica, self.offset = True, False, 0
        self.waits_until_s: float | None = None
        self.channels: list[str] = []
        self.queued: list[Words] | None = None
        self.pending: deque[Words] = deque()
        self.replies: list[object] = []

    @property
    def kind(self) -> str:
        """Return the session's type, as CLIENT KILL names it."""
        return "replica" if self.is_replica else "pubsub" if self.channels else "normal"


class Server:
    """A process with one thread. The method ``do_NAME`` serves the command NAME.

    Attributes:
        scripted: replies that replace the server's own, by the first one or two words of a command.
    """

    def __init__(self, network: Network, process: Process, disk: Disk, port: int) -> None:
        self.network, self.process, self.disk, self.loop = network, process, disk, network.loop
        self.address = (process.host, port)
        self.sessions: dict[Session, None] = {}
        self.scripted: dict[Words, object] = {}
        self.connections_count = 0
        self._unflushed: dict[Session, None] = {}
        self._is_flush_due = False
        self._commands: dict[str, Callable[..., object]] = {
            name[3:].upper(): getattr(self, name) for name in dir(type(self)) if name[:3] == "do_"
        }

    def listen(self) -> None:
        """Open the port."""
        self.network.listeners[self.address] = (self.process, self.accept)

    def accept(self, end: End) -> None:
        """Serve a new connection."""
        session = Session(end)
        self.sessions[session] = None
        self.connections_count += 1

        def receive(message: Any) -> None:
            session.speaks_resp = type(message) is bytes
            session.pending.extend(parse(message) if session.speaks_resp else message)
            self.retry(session)

        end.on_message, end.on_close = receive, lambda: self.drop(session)

    def retry(self, session: Session) -> None:
        """Run a session's commands, up to the first command that has to wait."""
        pending = session.pending
        while pending and session in self.sessions:
            reply = self.execute(session, pending[0])
            if reply is RETRY:
                return
            pending.popleft()
            if reply is not NO_REPLY:
                self.reply(session, reply)

    def execute(self, session: Session, words: Words) -> object:
        """Run one command, and return its reply."""
        name = session.last_command = words[0].upper()
        if self.scripted:
            for key in (words[:2], words[:1]):
                if key in self.scripted:
                    return self.scripted[key]
        if session.queued is not None and name != "EXEC":
            session.queued.append(words)
            return Status("QUEUED")
        if (command := self._commands.get(name)) is None:
            return self.unknown(session, words)
        try:
            return command(session, *words[1:])
        except TypeError as error:
            if error.__traceback__ and error.__traceback__.tb_next:
                raise
            return ReplyError(f"ERR wrong number of arguments for '{name.lower()}' command")

    def unknown(self, session: Session, words: Words) -> object:  # noqa: ARG002 - for subclasses
        """Serve a command that has no method."""
        return ReplyError(f"ERR unknown command '{words[0]}'")

    def reply(self, session: Session, reply: object) -> None:
        """Send a reply, once the commands of this instant have run and their writes are stored."""
        session.replies.append(reply)
        self._unflushed[session] = None
        self.flush_soon()

    def flush_soon(self) -> None:
        """Store the writes and send the replies at the end of this instant."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self.process.soon(self._flush)

    def store_writes(self) -> None:
        """Append to the files, which can block the process."""

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self.process.is_alive:
            return
        self.store_writes()
        sessions, self._unflushed = self._unflushed, {}
        for session in sessions:
            replies, session.replies = session.replies, []
            session.end.send(b"".join(map(encode, replies)) if session.speaks_resp else replies)

    def drop(self, session: Session) -> None:
        """Close a session, and discard its unsent replies."""
        self.sessions.pop(session, None)
        session.end.close()

    def publish(self, channel: str, message: object) -> None:
        """Send a message to the subscribers of a channel."""
        for session in self.sessions:
            if channel in session.channels:
                self.reply(session, ["message", channel, message])

    def of_kind(self, kind: str) -> Iterable[Session]:
        """Return the sessions of a type."""
        return [each for each in self.sessions if each.kind == kind.lower()]

    def do_auth(self, *_: object) -> object:
        """Accept any login: the simulated store has no password."""
        return OK

    def do_ping(self, session: Session) -> object:
        """Serve PING."""
        return ["pong", ""] if session.channels else Status("PONG")

    def do_subscribe(self, session: Session, channel: str) -> object:
        """Serve SUBSCRIBE for one channel."""
        session.channels.append(channel)
        return ["subscribe", channel, len(session.channels)]

    def do_multi(self, session: Session) -> object:
        """Serve MULTI."""
        session.queued = []
        return OK

    def do_exec(self, session: Session) -> object:
        """Serve EXEC."""
        queued, session.queued = session.queued or [], None
        return [self.execute(session, words) for words in queued]

    def do_client(self, session: Session, verb: str = "", *words: str) -> object:
        """Serve SETNAME, LIST and KILL by type. Any other subcommand has no effect."""
        if verb == "SETNAME":
            session.name = words[0]
        elif verb == "LIST":
            listed = self.of_kind(words[1]) if words else self.sessions
            return "".join(f"id=1 name={s.name} cmd={s.last_command.lower()} \n" for s in listed)
        elif verb == "KILL":
            others = [each for each in self.of_kind(words[1]) if each is not session]
            for each in others:
                self.drop(each)
            return len(others)
        return OK
