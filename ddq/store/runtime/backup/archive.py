"""The backup file: a ZIP archive with a manifest and the DUMP of each key.

Also reads the JSON files of deploy/backup_topic.py. Those hold one topic and no key sizes.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Annotated

from pydantic import BaseModel, Field, ValidationError

from ddq.errors import AlreadyExists, InvalidArgument, StoreMalformed
from ddq.store.schema.keys import ROOTS, ShardId, heartbeat_key
from ddq.store.schema.records import unpack_topic
from ddq.task import Topic

VERSION = 1
MANIFEST = "ddq-backup.json"
_SHARDS_MAX_COUNT = 65_536
_ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, KeyError, RuntimeError, ValueError)

Dumps = Mapping[str, bytes]
"""The DUMP of each key of a shard that exists, by its root."""
Sizes = dict[str, int]
"""The number of entries in each key of a shard, by its root."""
_TopicName = Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]+$")]


class _ManifestTopic(BaseModel):
    name: _TopicName
    record: str
    shards: list[Sizes]


class _Version(BaseModel):
    version: int


class _Manifest(_Version):
    id: str = Field(pattern=r"^[0-9a-f]{16}$")
    topics: list[_ManifestTopic]


class _ScriptFile(BaseModel):
    topic: _TopicName
    record: str
    keys: dict[str, str]


@dataclass(frozen=True, slots=True)
class SavedTopic:
    """A topic in a backup.

    Attributes:
        record: its record in the registry.
        sizes: of each shard, for the keys that existed; None in a file of the script.
    """

    topic: Topic
    record: bytes
    sizes: list[Sizes] | None


@dataclass(frozen=True, slots=True)
class Backup:
    """An open backup file.

    Attributes:
        id: identifies the backup, so that an interrupted restore is recognized.
        dumps: reads one shard from the file, and raises InvalidArgument if it is damaged.
    """

    id: str
    topics: list[SavedTopic]
    dumps: Callable[[ShardId], Dumps]


def _member(shard: ShardId, root: str) -> str:
    return f"topic-{shard.topic}/{shard.index}/{root}"


@contextmanager
def new_file(path: Path, *, overwrite: bool) -> Iterator[IO[bytes]]:
    """Yield a private file that appears at ``path`` only once it is complete and synced.

    Raises:
        AlreadyExists: the path exists, and ``overwrite`` is false.
        InvalidArgument: the path cannot hold a regular file.
    """

    def require_free() -> None:
        if not overwrite and target.exists():
            raise AlreadyExists(f"{path} exists; choose another name, or give --overwrite")

    target = path.resolve()
    if target.exists() and not target.is_file():
        raise InvalidArgument(f"{path} is not a regular file; give the name of a file")
    require_free()
    try:
        descriptor, partial = tempfile.mkstemp(".partial", f"{target.name}.", target.parent)
    except OSError as error:
        raise InvalidArgument(f"cannot write in {target.parent}: {error.strerror}") from None
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        require_free()
        Path(partial).replace(target)
    finally:
        Path(partial).unlink(missing_ok=True)
    folder = os.open(target.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


class ArchiveWriter:
    """Writes a backup, one shard at a time."""

    def __init__(self, archive: zipfile.ZipFile, backup_id: str) -> None:
        self._archive = archive
        self._manifest = _Manifest(version=VERSION, id=backup_id, topics=[])

    def add_shard(self, shard: ShardId, dumps: Dumps) -> None:
        """Write the keys of a shard."""
        for root, dump in dumps.items():
            self._archive.writestr(_member(shard, root), dump)

    def add_topic(self, name: str, record: bytes, sizes: list[Sizes]) -> None:
        """List a topic whose shards are all written. A restore ignores any other shards."""
        encoded = base64.b64encode(record).decode()
        self._manifest.topics.append(_ManifestTopic(name=name, record=encoded, shards=sizes))

    def finish(self) -> None:
        """Write the manifest."""
        self._archive.writestr(MANIFEST, self._manifest.model_dump_json())


def script_file(name: str, record: bytes, dumps: Mapping[ShardId, Dumps]) -> bytes:
    """Return the content of a file in the format of deploy/backup_topic.py."""
    keys = {
        shard.key(root): base64.b64encode(dump).decode()
        for shard, by_root in dumps.items()
        for root, dump in by_root.items()
    }
    encoded = base64.b64encode(record).decode()
    return _ScriptFile(topic=name, record=encoded, keys=keys).model_dump_json().encode()


@contextmanager
def open_backup(path: Path) -> Iterator[Backup]:
    """Open a backup of either format.

    Raises:
        InvalidArgument: the file cannot be read, is damaged, or is not a backup.
    """
    try:
        file = path.open("rb")
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from None
    with file:
        start = file.peek(8)[:8]
        if start.startswith(b"PK"):
            with _reading(path):
                archive = zipfile.ZipFile(file)
            with archive:
                yield _read_archive(path, archive)
        elif start.lstrip(b"\xef\xbb\xbf\xff\xfe\x00 \t\r\n").startswith(b"{"):
            yield _read_script_file(path, file.read())
        elif start.startswith(b"\x1f\x8b"):
            raise InvalidArgument(f"{path} is compressed with gzip; decompress it first")
        else:
            raise _foreign(path)


def _foreign(path: Path) -> InvalidArgument:
    return InvalidArgument(
        f"{path} is not a backup of topics; give a file that `ddq store backup` or "
        "deploy/backup_topic.py wrote"
    )


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    """Turn the errors of parsing a backup into InvalidArgument."""
    try:
        yield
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
        topics = [_saved_topic(path, t.name, t.record, t.shards) for t in manifest.topics]
    sizes = {each.name: each.shards for each in manifest.topics}
    unknown = {root for shards in sizes.values() for shard in shards for root in shard} - {*ROOTS}
    if unknown:
        raise InvalidArgument(
            f"{path} holds keys that this ddq does not know ({', '.join(sorted(unknown))}); "
            "restore it with the version of ddq that wrote it"
        )

    def dumps(shard: ShardId) -> Dumps:
        with _reading(path):
            roots = sizes[shard.topic][shard.index]
            return {root: archive.read(_member(shard, root)) for root in roots}

    return Backup(manifest.id, topics, dumps)


def _read_script_file(path: Path, content: bytes) -> Backup:
    with _reading(path):
        document = json.loads(content)
        if document.keys().isdisjoint({"record", "keys"}):
            raise _foreign(path)
        parsed = _ScriptFile.model_validate(document)
        saved = _saved_topic(path, parsed.topic, parsed.record, None)
        shards = [ShardId(parsed.topic, index) for index in range(saved.topic.shards)]
        # The script of 0.3.0 saved every key with the shard's tag, and so a heartbeat's too.
        own = {key for shard in shards for key in (*shard.keys, heartbeat_key(shard.keys[0]))}
        if others := sorted(parsed.keys.keys() - own):
            raise ValueError(f"{others[0]} is not a key of topic {parsed.topic!r}")

    def dumps(shard: ShardId) -> Dumps:
        with _reading(path):
            return {
                root: base64.b64decode(parsed.keys[key], validate=True)
                for root, key in zip(ROOTS, shard.keys, strict=True)
                if key in parsed.keys
            }

    return Backup(hashlib.sha256(content).hexdigest()[:16], [saved], dumps)
