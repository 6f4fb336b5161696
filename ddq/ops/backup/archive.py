"""The backup file: a ZIP archive with a manifest and the entries of each key, all uncompressed.

Two older kinds are read too, and both hold a DUMP of each key: archives of version 1, and backups
in JSON, which have one topic and no key sizes.
"""

from __future__ import annotations

import base64
import codecs
import hashlib
import io
import json
import operator
import os
import re
import struct
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Annotated, Any, cast

from pydantic import BaseModel, Field, ValidationError

from ddq.config import MIB
from ddq.errors import InvalidArgument, StoreMalformed
from ddq.ops.backup.dumps import UnknownEncodingError, pieces_of
from ddq.ops.backup.entries import Piece, decode
from ddq.ops.backup.files import open_input, rewound
from ddq.store.schema.keys import KEY_TYPES, ROOTS, ShardId, heartbeat_key
from ddq.store.schema.records import unpack_topic
from ddq.task import Topic

VERSION = 2
_VERSION_WITH_DUMPS = 1
MANIFEST = "ddq-backup.json"
EXPANSION_MAX_FACTOR = 100
"""A file may unpack to this many times its size. The compression in a DUMP reaches 88 at most."""
EXPANSION_FREE_BYTES = 16 * MIB
"""Any file may unpack to this size."""
_SHARDS_MAX_COUNT = 65_536
_START_BYTES = 65_536
"""The length of the beginning by which a file is recognized."""
_ZIP_START = re.compile(rb"PK\x03\x04.{26}(topic-|ddq-backup)", re.DOTALL)
_JSON_KEYS = re.compile(rb'"keys"\s*:\s*\{\s*"ddq:')
_DAMAGE_ERRORS = (
    zipfile.BadZipFile,
    zlib.error,
    struct.error,
    EOFError,
    KeyError,
    OSError,
    OverflowError,
    RuntimeError,
    ValueError,
)

Keys = Mapping[str, Iterator[Piece]]
"""The pieces of each key of a shard that exists, by its root."""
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
class Backup:
    """An open backup file.

    Attributes:
        id: identifies the backup, so that an interrupted restore is recognized.
        read: returns the keys of a shard. Iterating over a key raises InvalidArgument if it is
            damaged.
    """

    id: str
    topics: list[SavedTopic]
    read: Callable[[ShardId], Keys]


def renamed(backup: Backup, saved: SavedTopic, name: str) -> Backup:
    """Return a view of a backup that has one of its topics under another name."""
    source = saved.topic.name
    if name == source:
        return replace(backup, topics=[saved])
    return Backup(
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

    def add_shard(self, shard: ShardId, keys: Mapping[str, Iterable[bytes]]) -> None:
        """Write the encoded pieces of a shard's keys."""
        for root, pieces in keys.items():
            with self._archive.open(_member(shard, root), "w", force_zip64=True) as member:
                member.writelines(pieces)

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
    """Open a backup of any kind.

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
                    limit = _ExpansionLimit(path, whole.seek(0, os.SEEK_END))
                    archive = zipfile.ZipFile(whole)
                with archive:
                    yield _read_archive(path, archive, limit)
        elif _may_be_json_backup(start):
            yield _read_json_backup(path, file, start)
        elif start.startswith(b"\x1f\x8b"):
            raise InvalidArgument(f"{path} is compressed with gzip; decompress it first")
        else:
            raise _foreign(path)


def _may_be_json_backup(start: bytes) -> bool:
    """Return whether to parse a file as JSON, which takes twice its size in memory."""
    text = start.removeprefix(codecs.BOM_UTF8).lstrip()
    is_object = text.startswith(b"{") and b"\0" not in text
    return is_object and (len(start) < _START_BYTES or bool(_JSON_KEYS.search(text)))


def _foreign(path: Path) -> InvalidArgument:
    return InvalidArgument(
        f"{path} is not a backup of topics; give a file that `ddq store backup` wrote. A backup in "
        "JSON must be UTF-8; convert one from PowerShell with `iconv -f UTF-16 -t UTF-8`"
    )


@contextmanager
def _reading(path: Path, key: str = "") -> Iterator[None]:
    """Turn the errors of parsing a backup, or one of its keys, into InvalidArgument."""
    try:
        yield
    except MemoryError:
        raise InvalidArgument(
            f"{path} does not fit in memory; run this command where twice its size is free"
        ) from None
    except UnknownEncodingError as error:
        raise InvalidArgument(
            f"{path} holds {key} in an encoding of its server that ddq does not know (type "
            f"{error}); restore the file with ddq 0.10.0 into a server of the version that it came "
            "from, and back that server up with this ddq"
        ) from None
    except _DAMAGE_ERRORS as error:
        detail = f"{key}: {error}" if key else str(error)
        if isinstance(error, ValidationError):
            first = error.errors()[0]
            detail = f"{'.'.join(map(str, first['loc']))}: {first['msg']}"
        raise InvalidArgument(
            f"{path} is truncated or damaged ({detail}); use another copy or an earlier backup"
        ) from None


class _ExpansionLimit:
    """Rejects a small file that would fill this process's memory, or the store's."""

    def __init__(self, path: Path, file_bytes: int) -> None:
        self._path = path
        self._left_bytes = max(EXPANSION_FREE_BYTES, EXPANSION_MAX_FACTOR * file_bytes)

    def expand(self, size_bytes: int) -> None:
        """Count bytes that are about to be unpacked."""
        self._left_bytes -= max(0, size_bytes)
        if self._left_bytes < 0:
            raise InvalidArgument(
                f"{self._path} expands to more than {EXPANSION_MAX_FACTOR} times its size, which "
                "no file that ddq wrote does; use another copy or, if you compressed its members, "
                "pack them again with `zip -0`"
            )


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


def _read_archive(path: Path, archive: zipfile.ZipFile, limit: _ExpansionLimit) -> Backup:
    if MANIFEST not in archive.namelist():
        raise _foreign(path)
    for member in archive.infolist():
        limit.expand(member.file_size)
        # With the other methods, zipfile does not stop at the size that a member declares.
        if member.compress_type not in {zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED}:
            raise InvalidArgument(
                f"{path} has members whose compression ddq does not read; use another copy, or "
                "pack them again with `zip -0`"
            )
    with _reading(path):
        text = _content(archive, MANIFEST)
        if _Version.model_validate_json(text).version not in {_VERSION_WITH_DUMPS, VERSION}:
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
        if len(sizes) < len(topics):
            raise ValueError("it lists a topic twice")
    unknown = {root for shards in sizes.values() for shard in shards for root in shard} - {*ROOTS}
    if unknown:
        raise InvalidArgument(
            f"{path} holds keys that this ddq does not know ({', '.join(sorted(unknown))}); "
            "restore it with the version of ddq that wrote it"
        )

    def pieces(shard: ShardId, root: str) -> Iterator[Piece]:
        name = _member(shard, root)
        with _reading(path, shard.key(root)):
            if manifest.version == _VERSION_WITH_DUMPS:
                yield from pieces_of(_content(archive, name), KEY_TYPES[root], limit.expand)
                return
            # zipfile compares the checksum at the end, and no damaged entry may reach the store.
            with archive.open(name) as content:
                while content.read(MIB):
                    pass
            with io.BufferedReader(cast(zipfile.ZipExtFile, archive.open(name)), MIB) as content:
                yield from decode(content, archive.getinfo(name).file_size, KEY_TYPES[root])

    def read(shard: ShardId) -> Keys:
        return {root: pieces(shard, root) for root in sizes[shard.topic][shard.index]}

    return Backup(manifest.id, topics, read)


def _content(archive: zipfile.ZipFile, name: str) -> bytes:
    """Return a member. ZipFile.read would unpack gigabytes of one that understates its size."""
    with archive.open(name) as content:
        return content.read(archive.getinfo(name).file_size + 1)


def _read_json(file: IO[bytes], start: bytes) -> tuple[Any, str]:
    """Return the document and the hash of a file, with at most two copies of it in memory."""
    content = start + file.read()
    digest = hashlib.sha256(content).hexdigest()
    text = content.decode("utf-8-sig")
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

    limit = _ExpansionLimit(path, sum(map(len, parsed.keys.values())))

    def pieces(root: str, key: str) -> Iterator[Piece]:
        with _reading(path, key):
            dump = base64.b64decode(parsed.keys[key], validate=True)
            yield from pieces_of(dump, KEY_TYPES[root], limit.expand)

    def read(shard: ShardId) -> Keys:
        keys = zip(ROOTS, shard.keys, strict=True)
        return {root: pieces(root, key) for root, key in keys if key in parsed.keys}

    saved = _identified(saved, digest[:16], parsed.store, parsed.sequences, ())
    return Backup(digest[:16], [saved], read)
