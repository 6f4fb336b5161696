"""The backup file: a ZIP archive with a manifest and the DUMP of each key.

Also reads backups in JSON, which ddq 0.10.0 could write too. Those hold one topic and no key sizes.
"""

from __future__ import annotations

import base64
import hashlib
import json
import operator
import re
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Annotated, Any

from pydantic import BaseModel, Field, ValidationError

from ddq.config import MIB
from ddq.errors import InvalidArgument, StoreMalformed
from ddq.store.runtime.backup.files import open_input, rewound
from ddq.store.schema.keys import ROOTS, ShardId, heartbeat_key
from ddq.store.schema.records import unpack_topic
from ddq.task import Topic

VERSION = 1
MANIFEST = "ddq-backup.json"
CHUNK_BYTES = MIB
_SHARDS_MAX_COUNT = 65_536
_START_BYTES = 65_536
"""The length of the beginning by which a file is recognized."""
_ZIP_START = re.compile(rb"PK\x03\x04.{26}(topic-|ddq-backup)", re.DOTALL)
_JSON_KEYS = re.compile(rb'"keys"\s*:\s*\{\s*"ddq:')
_ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, KeyError, RuntimeError, ValueError)

Dumps = Mapping[str, bytes]
"""The DUMP of each key of a shard that exists, by its root."""
Sizes = dict[str, int]
"""The number of entries in each key of a shard, by its root."""
_TopicName = Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]+$")]


class Origin(BaseModel):
    """Identifies the state of a topic that a backup holds.

    Attributes:
        backup: the id of the backup.
        uid: the topic's uid, in hexadecimal.
        sequences: the sequence number of each shard, if the backup has them.
    """

    backup: str
    uid: str
    sequences: list[int]

    def includes(self, other: Origin) -> bool:
        """Return whether this is the state ``other``, or a later state of the same topic."""
        if self.uid != other.uid:
            return False
        return self.backup == other.backup or (
            0 < len(self.sequences) == len(other.sequences)
            and all(map(operator.ge, self.sequences, other.sequences))
        )


class _ManifestTopic(BaseModel):
    name: _TopicName
    record: str
    shards: list[Sizes]
    sequences: list[int] = []
    origins: list[Origin] = []


class _Version(BaseModel):
    version: int


class _Manifest(_Version):
    id: str = Field(pattern=r"^[0-9a-f]{16}$")
    topics: list[_ManifestTopic]
    store: str = ""


class _JsonBackup(BaseModel):
    topic: _TopicName
    record: str
    keys: dict[str, str]
    store: str = ""
    sequences: list[int] = []


@dataclass(frozen=True, slots=True)
class SavedTopic:
    """A topic in a backup.

    Attributes:
        record: its record in the registry.
        sizes: of each shard, for the keys that existed; None in a JSON backup.
        sequences: the sequence number of each shard, if the file has them.
        store_id: the id of the store that it was saved from, if the file has one.
        origins: the saved state, followed by the states from which the topic had been restored.
    """

    topic: Topic
    record: bytes
    sizes: list[Sizes] | None
    sequences: Sequence[int] = ()
    store_id: str = ""
    origins: Sequence[Origin] = ()


@dataclass(frozen=True, slots=True)
class Dump:
    """The DUMP of one key. Iterating over ``chunks`` raises InvalidArgument if it is damaged."""

    size_bytes: int
    chunks: Iterator[bytes]


@dataclass(frozen=True, slots=True)
class Backup:
    """An open backup file.

    Attributes:
        id: identifies the backup, so that an interrupted restore is recognized.
        dumps: reads one shard from the file, and raises InvalidArgument if it is damaged.
        in_chunks: does the same without holding the shard in memory.
    """

    id: str
    topics: list[SavedTopic]
    dumps: Callable[[ShardId], Dumps]
    in_chunks: Callable[[ShardId], Mapping[str, Dump]] | None = None

    def read(self, shard: ShardId) -> Mapping[str, Dump]:
        """Return the keys of a shard by root."""
        if self.in_chunks is not None:
            return self.in_chunks(shard)
        return {root: Dump(len(dump), iter([dump])) for root, dump in self.dumps(shard).items()}


def _backup(
    backup_id: str, topics: list[SavedTopic], read: Callable[[ShardId], Mapping[str, Dump]]
) -> Backup:
    def dumps(shard: ShardId) -> Dumps:
        return {root: b"".join(dump.chunks) for root, dump in read(shard).items()}

    return Backup(backup_id, topics, dumps, read)


def renamed(backup: Backup, saved: SavedTopic, name: str) -> Backup:
    """Return a view of a backup that has one of its topics under another name."""
    source = saved.topic.name
    if name == source:
        return replace(backup, topics=[saved])
    return _backup(
        renamed_id(backup.id, source),
        [replace(saved, topic=replace(saved.topic, name=name))],
        lambda shard: backup.read(ShardId(source, shard.index)),
    )


def renamed_id(backup_id: str, source: str) -> str:
    """Return the id of a renamed topic's restore, which no restore of another topic may resume."""
    return hashlib.sha256(f"{backup_id} {source}".encode()).hexdigest()[:16]


def _member(shard: ShardId, root: str) -> str:
    return f"topic-{shard.topic}/{shard.index}/{root}"


class ArchiveWriter:
    """Writes a backup, one shard at a time."""

    def __init__(self, archive: zipfile.ZipFile, backup_id: str, store_id: str = "") -> None:
        self._archive = archive
        self._manifest = _Manifest(version=VERSION, id=backup_id, topics=[], store=store_id)

    def add_shard(self, shard: ShardId, dumps: Dumps) -> None:
        """Write the keys of a shard."""
        for root, dump in dumps.items():
            self._archive.writestr(_member(shard, root), dump)

    def add_topic(
        self,
        name: str,
        record: bytes,
        sizes: list[Sizes],
        sequences: Sequence[int] = (),
        origins: Sequence[Origin] = (),
    ) -> None:
        """List a topic whose shards are all written. A restore ignores any other shards."""
        encoded = base64.b64encode(record).decode()
        self._manifest.topics.append(
            _ManifestTopic(
                name=name,
                record=encoded,
                shards=sizes,
                sequences=list(sequences),
                origins=list(origins),
            )
        )

    def finish(self) -> None:
        """Write the manifest."""
        self._archive.writestr(MANIFEST, self._manifest.model_dump_json())


@contextmanager
def open_backup(path: Path) -> Iterator[Backup]:
    """Open a backup of either format.

    Raises:
        InvalidArgument: the file cannot be read, is damaged, or is not a backup.
    """
    with open_input(path) as file:
        with _reading(path):
            start = file.read(_START_BYTES)
        # A pipe must show at once that it carries a backup, because it is copied before it is read.
        if _ZIP_START.match(start) or (start.startswith(b"PK") and file.seekable()):
            with rewound(path, file, start) as whole:
                with _reading(path):
                    archive = zipfile.ZipFile(whole)
                with archive:
                    yield _read_archive(path, archive)
        elif _may_be_json_backup(start):
            yield _read_json_backup(path, file, start)
        elif start.startswith(b"\x1f\x8b"):
            raise InvalidArgument(f"{path} is compressed with gzip; decompress it first")
        else:
            raise _foreign(path)


def _may_be_json_backup(start: bytes) -> bool:
    """Return whether to parse a file as JSON, which takes twice its size in memory."""
    # Without the zeros, UTF-16 looks like ASCII. PowerShell redirects output as UTF-16.
    text = start.replace(b"\x00", b"").lstrip(b"\xef\xbb\xbf\xff\xfe \t\r\n")
    return text.startswith(b"{") and (len(start) < _START_BYTES or bool(_JSON_KEYS.search(text)))


def _foreign(path: Path) -> InvalidArgument:
    return InvalidArgument(
        f"{path} is not a backup of topics; give a file that `ddq store backup` wrote"
    )


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    """Turn the errors of parsing a backup into InvalidArgument."""
    try:
        yield
    except MemoryError:
        raise InvalidArgument(
            f"{path} does not fit in memory; run this command where twice its size is free"
        ) from None
    except (*_ZIP_ERRORS, OSError) as error:
        detail = str(error)
        if isinstance(error, ValidationError):
            first = error.errors()[0]
            detail = f"{'.'.join(map(str, first['loc']))}: {first['msg']}"
        raise InvalidArgument(
            f"{path} is truncated or damaged ({detail}); use another copy or an earlier backup"
        ) from None


def _saved_topic(path: Path, name: str, encoded: str, sizes: list[Sizes] | None) -> SavedTopic:
    record = base64.b64decode(encoded, validate=True)
    try:
        topic = unpack_topic(name, record)
    except StoreMalformed as error:
        if error.__cause__ is None:
            # The record is whole, and has settings of a newer ddq.
            raise InvalidArgument(f"{path}: {error}") from None
        raise ValueError(f"the record of topic {name!r} cannot be read") from None
    if not 0 < topic.shards <= _SHARDS_MAX_COUNT or (
        sizes is not None and len(sizes) != topic.shards
    ):
        raise ValueError(f"the saved topic {name!r} has an invalid number of shards")
    return SavedTopic(topic, record, sizes)


def _identified(
    saved: SavedTopic,
    backup_id: str,
    store_id: str,
    sequences: list[int],
    earlier: Sequence[Origin],
) -> SavedTopic:
    own = Origin(backup=backup_id, uid=saved.topic.uid.hex(), sequences=sequences)
    return replace(saved, sequences=sequences, store_id=store_id, origins=(own, *earlier))


def _read_archive(path: Path, archive: zipfile.ZipFile) -> Backup:
    if MANIFEST not in archive.namelist():
        raise _foreign(path)
    with _reading(path):
        text = archive.read(MANIFEST)
        if _Version.model_validate_json(text).version != VERSION:
            raise InvalidArgument(
                f"{path} was written by a newer ddq; restore it with that version of ddq"
            )
        manifest = _Manifest.model_validate_json(text)
        topics = [
            _identified(
                _saved_topic(path, t.name, t.record, t.shards),
                manifest.id,
                manifest.store,
                t.sequences,
                t.origins,
            )
            for t in manifest.topics
        ]
    sizes = {each.name: each.shards for each in manifest.topics}
    unknown = {root for shards in sizes.values() for shard in shards for root in shard} - {*ROOTS}
    if unknown:
        raise InvalidArgument(
            f"{path} holds keys that this ddq does not know ({', '.join(sorted(unknown))}); "
            "restore it with the version of ddq that wrote it"
        )

    def chunks(member: zipfile.ZipInfo) -> Iterator[bytes]:
        with _reading(path), archive.open(member) as content:
            size_bytes = 0
            while chunk := content.read(CHUNK_BYTES):
                size_bytes += len(chunk)
                yield chunk
            if size_bytes != member.file_size:
                raise ValueError(f"{member.filename} is too short")

    def read(shard: ShardId) -> dict[str, Dump]:
        with _reading(path):
            roots = sizes[shard.topic][shard.index]
            members = {root: archive.getinfo(_member(shard, root)) for root in roots}
        return {root: Dump(member.file_size, chunks(member)) for root, member in members.items()}

    return _backup(manifest.id, topics, read)


def _read_json(file: IO[bytes], start: bytes) -> tuple[Any, str]:
    """Return the document and the hash of a file, with at most two copies of it in memory."""
    content = start + file.read()
    digest = hashlib.sha256(content).hexdigest()
    text = content.decode(json.detect_encoding(start))
    del content
    return json.loads(text), digest


def _read_json_backup(path: Path, file: IO[bytes], start: bytes) -> Backup:
    with _reading(path):
        document, digest = _read_json(file, start)
        if document.keys().isdisjoint({"record", "keys"}):
            raise _foreign(path)
        parsed = _JsonBackup.model_validate(document)
        saved = _saved_topic(path, parsed.topic, parsed.record, None)
        shards = [ShardId(parsed.topic, index) for index in range(saved.topic.shards)]
        # The file may have every key with the shard's tag, and so a heartbeat's too.
        own = {key for shard in shards for key in (*shard.keys, heartbeat_key(shard.keys[0]))}
        if others := sorted(parsed.keys.keys() - own):
            raise ValueError(f"{others[0]} is not a key of topic {parsed.topic!r}")

    def chunks(encoded: str, size_bytes: int) -> Iterator[bytes]:
        with _reading(path):
            for at in range(0, len(encoded), CHUNK_BYTES):
                chunk = base64.b64decode(encoded[at : at + CHUNK_BYTES], validate=True)
                size_bytes -= len(chunk)
                yield chunk
            if size_bytes:
                raise ValueError("a key is not valid base64")

    def dump(encoded: str) -> Dump:
        size_bytes = len(encoded) // 4 * 3 - encoded[-2:].count("=")
        return Dump(max(0, size_bytes), chunks(encoded, size_bytes))

    def read(shard: ShardId) -> dict[str, Dump]:
        keys = zip(ROOTS, shard.keys, strict=True)
        return {root: dump(parsed.keys[key]) for root, key in keys if key in parsed.keys}

    saved = _identified(saved, digest[:16], parsed.store, parsed.sequences, ())
    return _backup(digest[:16], [saved], read)
