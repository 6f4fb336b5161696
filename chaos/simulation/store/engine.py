"""Runs the scripts of all simulated nodes on one real Valkey.

A node's data is an entry in a tree of writes, so replication only passes entries on. Each database
of the real server holds the data of one entry, and moves to another entry when a node needs that.
"""

from __future__ import annotations

import asyncio
import hashlib
import socket
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import hiredis

from chaos.clusters.resp import ReplyError
from chaos.simulation.defences.lua import marked
from chaos.simulation.store.protocol import TEXT, Words
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.schema.keys import TERM

DATABASES_COUNT = 5
SNAPSHOT_EVERY = 100
"""After this many writes, an entry keeps a snapshot, from which later entries are replayed."""
_pack: Callable[[Any], bytes] = hiredis.pack_command
_WRAPPER = """
local real, published, has_written, DECIDED = redis, {}, false, {}
local run_id, micros, seconds = table.remove(ARGV), table.remove(ARGV), table.remove(ARGV)
local function simulated(call)
  return function(name, ...)
    if name == 'TIME' then return {seconds, micros} end
    if name == 'PUBLISH' then published[#published + 1] = {...} return 0 end
    if name == 'INFO' then return 'run_id:' .. run_id end
    if name == 'PEXPIRE' then return 1 end
    if name == 'SELECT' then return ... == 0 and {ok = 'OK'} or {err = 'ERR out of range'} end
    local reply = call(name, ...)
    has_written = has_written or string.find(' WRITES ', ' ' .. name .. ' ', 1, true)
      or reply ~= 0 and reply and not string.find(' READS ', ' ' .. name .. ' ', 1, true)
    return reply
  end
end
local redis = setmetatable({call = simulated(real.call), pcall = simulated(real.pcall)}, {__index = real})
local reply = (function() SOURCE
end)()
return {reply or false, published, DECIDED, has_written and 1, KEYS[1] == 'TERM' and real.call('HGETALL', KEYS[1])}
"""  # noqa: E501
"""Gives a script the virtual time and a single database, and reports the script's effects."""
_WRITES = "HSET HINCRBY HINCRBYFLOAT INCRBY DECRBY DECR ZADD ZINCRBY SETBIT"
"""These change a key even if they return 0. Any other command has then changed nothing."""
_DUMP = """local dumps = {}
for i, key in ipairs(redis.call('KEYS', '*')) do dumps[i] = {key, 0, redis.call('DUMP', key)} end
return dumps"""
_SETTINGS = {
    "appendonly": "no",
    # A hash table's order differs from process to process, and a listpack's does not.
    # Large hashes are only read by field.
    "hash-max-listpack-value": 1_000_000,
    "set-max-listpack-value": 1_000_000,
}


class Script(NamedTuple):
    """A script, and the digest under which a client calls it."""

    digest: str
    body: str
    may_write: bool
    declares_writes: bool
    """Whether a node that accepts no writes rejects the script before it runs."""


@cache
def script_of(source: str) -> Script:
    """Return a script for the engine."""
    first, _, rest = source.partition("\n")
    has_flags, may_write = first.startswith("#!"), "no-writes" not in first
    digest = hashlib.sha1(source.encode(TEXT), usedforsecurity=False).hexdigest()
    return Script(digest, rest if has_flags else source, may_write, has_flags and may_write)


@dataclass(eq=False, slots=True)
class Entry:
    """A node's data at one replication offset.

    Attributes:
        write: the request to the real server that made this entry, if a key was changed.
        content: the last entry up to this entry that has a write.
        writes_count, snapshot: for such an entry, the writes so far, and perhaps each key's DUMP.
        stamp: the reply to HGETALL of the term's stamp.
        published: the channels and messages that the entry carries to the replicas.
    """

    parent: Entry | None = field(default=None, repr=False)
    offset: int = 0
    at_s: float = 0.0
    write: bytes = b""
    content: Entry | None = field(default=None, repr=False)
    stamp: tuple[bytes, ...] = ()
    published: Sequence[tuple[str, object]] = ()
    writes_count: int = 0
    snapshot: list[Any] | None = field(default=None, repr=False)

    def then(self, at_s: float, published: Sequence[tuple[str, object]] = ()) -> Entry:
        """Return the next entry, with the same keys."""
        return Entry(self, self.offset + 1, at_s, b"", self.content, self.stamp, published)

    def since(self, offset: int) -> list[Entry]:
        """Return the entries after an offset, up to this entry."""
        entries, entry = [], self
        while entry.offset > offset and entry.parent:
            entries.append(entry)
            entry = entry.parent
        return entries[::-1]


class Engine:
    """A connection to a real server that nothing else uses."""

    def __init__(self, path: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self._reader = hiredis.Reader(replyError=ReplyError)
        self._loaded: dict[str, bytes] = {}
        self._contents: dict[int, Entry | None] = {}
        """The data in each database, the most recently used last."""
        self._selected = 0
        self.decided: set[int] = set()
        """The keys of the scripts' defences that have decided in this simulation."""
        self._call("CONFIG", "SET", *(word for pair in _SETTINGS.items() for word in pair))
        reads = self._call("COMMAND", "LIST", "FILTERBY", "ACLCAT", "read")
        names = sorted({name.decode().upper().partition("|")[0] for name in reads})
        wrapper = _WRAPPER.replace("TERM", TERM).replace("WRITES", _WRITES)
        self._wrapper = wrapper.replace("READS", " ".join(names))

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def clear(self) -> None:
        """Forget all data, before a new simulation."""
        self._call("FLUSHALL")
        self.decided.clear()
        self._contents = dict.fromkeys(range(DATABASES_COUNT))

    def run(
        self, data: Entry, script: Script, words: Words, now_s: float, node: tuple[float, str]
    ) -> tuple[object, Entry]:
        """Run a script on a node's data, and return its reply and the data afterwards.

        Args:
            words: the number of keys, the keys and the arguments.
            node: the node's wall clock in seconds, and its run id.
        """
        if (digest := self._loaded.get(script.digest)) is None:
            wrapped = self._wrapper.replace("SOURCE", marked(script.body))
            digest = self._call("SCRIPT", "LOAD", wrapped.encode(TEXT))
            if isinstance(digest, ReplyError):
                return digest, data
            self._loaded[script.digest] = digest
        self._select(data.content)
        clock = divmod(int(node[0] * 1e6), 1_000_000)
        arguments = [word.encode(TEXT) for word in words]
        request = _pack(("EVALSHA", digest, *arguments, *clock, node[1]))
        (result,) = self._exchange([request])
        # A script that crashes keeps its writes so far.
        effects: Any = (result, [], [], True, None) if isinstance(result, ReplyError) else result
        reply, published, decided, has_written, stamp = effects
        self.decided.update(decided)
        if has_written or published:
            data = data.then(now_s, [(channel.decode(), message) for channel, message in published])
        if has_written:
            data.writes_count = data.content.writes_count + 1 if data.content else 1
            data.write, data.content = request, data
            if data.writes_count % SNAPSHOT_EVERY == 0:
                data.snapshot = self._call("EVAL", _DUMP, 0)
            data.stamp = data.stamp if stamp is None else tuple(stamp)
            self._contents[self._selected] = data
        return reply, data

    def _select(self, content: Entry | None) -> None:
        contents = self._contents
        if contents[self._selected] is content:
            return
        holders = {held: number for number, held in contents.items()}
        writes, base = [], content
        while base is not None and base not in holders and base.snapshot is None:
            writes.append(base.write)
            base = base.parent.content if base.parent else None
        number = self._selected = holders.get(base, next(iter(contents)))
        commands: list[tuple[Any, ...]] = [("SELECT", number)]
        if base not in holders:
            dumps = base.snapshot or [] if base else []
            commands += [("FLUSHDB",), *(("RESTORE", *each) for each in dumps)]
        del contents[number]
        contents[number] = content
        self._exchange([*map(_pack, commands), *reversed(writes)])

    def _call(self, *words: Any) -> Any:
        return self._exchange([_pack(words)])[0]

    def _exchange(self, requests: list[bytes]) -> list[Any]:
        self._socket.sendall(b"".join(requests))
        replies: list[Any] = []
        while len(replies) < len(requests):
            if (reply := self._reader.gets()) is not False:
                replies.append(reply)
            elif data := self._socket.recv(1 << 16):
                self._reader.feed(data)
            else:
                raise ConnectionError("the Valkey that runs the simulation's scripts has exited")
        return replies


@contextmanager
def started_engine(folder: Path | None = None) -> Iterator[Engine]:
    """Run a real Valkey while the block runs. Its files are in a new folder within ``folder``."""
    with (
        tempfile.TemporaryDirectory(prefix="ddq-engine-", dir=folder) as own,
        asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner,
    ):
        store = EmbeddedStore(Path(own), sync_always=False)
        runner.run(store.start())
        try:
            with closing(Engine(str(store.socket_path))) as engine:
                yield engine
        finally:
            runner.run(store.stop())
