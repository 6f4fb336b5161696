"""The DUMPs in a backup of ddq 0.10.0 are read without a server, and no file expands hugely."""
# ruff: noqa: F811 - the fixtures are imported

import io
import os
import random
import struct
import tracemalloc
import zipfile

import pytest

from ddq.errors import InvalidArgument
from ddq.ops.backup.archive import MANIFEST, open_backup
from ddq.ops.backup.dumps import UnknownEncodingError, pieces_of
from ddq.ops.backup.entries import ENTRY, decode, encode
from tests.store.test_restore import (  # noqa: F401 - fixtures
    contents,
    ddq,
    file,
    flush,
    full,
    rewrite,
    tasks,
)
from tests.store.test_restore_pieces import state

PAYLOADS = "topic-jobs/0/payloads"
NUMBERS = [sign * 2**bits + off for bits in range(65) for sign in (1, -1) for off in (-1, 0)]
LENGTHS = [0, 1, 63, 64, 125, 126, 4_095, 4_096, *range(16_376, 16_386), 70_000]


def sealed(body):
    """Return a DUMP with the version of Redis 7.0 and the right checksum."""
    body, crc = body + b"\x0a\x00", 0
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return body + crc.to_bytes(8, "little")


def read(dump, key_type):
    return [*pieces_of(dump, key_type, lambda _: None)]


def pairs(dump, key_type):
    strings = [string for piece in read(dump, key_type) for string in piece]
    return dict(zip(strings[::2], strings[1::2], strict=True))


def values():
    rng = random.Random(1)
    words = [rng.randbytes(rng.randrange(1, 40)) for _ in range(50)]
    return [
        *(b"%d" % number for number in NUMBERS),
        *(rng.randbytes(length) for length in LENGTHS),
        *(b"ab" * length for length in LENGTHS),
        b"".join(rng.choices(words, k=5_000)),
    ]


async def save_as_dumps(queue, ddq, file):
    """Write the archive that ddq 0.10.0 would."""

    def as_dumps(members):
        for name in members.keys() - {MANIFEST}:
            members[name] = queue.server.sync.dump(queue.key(name.rpartition("/")[2]))
        members[MANIFEST] = members[MANIFEST].replace(b'"version":2', b'"version":1')

    await ddq("backup")
    rewrite(file, as_dumps)


@pytest.mark.parametrize("encoding", ["listpack", "table"])
def test_hashes_and_sorted_sets_are_read_in_each_encoding(store_server, encoding):
    client = store_server.sync
    fields = {b"%d" % at: value for at, value in enumerate(values())}
    scores = dict(zip(values(), [0.1, float("inf"), 2**52 + 1, *NUMBERS * 2], strict=False))
    earlier = client.config_get("*-max-listpack-*")
    try:
        for name in earlier:
            if name.startswith(("hash", "zset")):
                client.config_set(name, 10**6 if encoding == "listpack" else 0)
        client.hset("hash", mapping=fields)
        client.zadd("zset", scores)
    finally:
        for name, value in earlier.items():
            client.config_set(name, value)
    for key in ("hash", "zset"):
        assert (client.object("encoding", key) == b"listpack") == (encoding == "listpack")
    assert pairs(client.dump("hash"), "hash") == fields
    found = {member: float(score) for member, score in pairs(client.dump("zset"), "zset").items()}
    assert found == {member: float(score) for member, score in scores.items()}


def test_a_stream_is_read_with_any_ids_and_fields(store_server):
    client = store_server.sync
    for at, value in enumerate(values()):
        fields = {"same": value} if at % 3 else {"other": value, at: at}
        client.xadd("stream", fields, f"{at // 2 + 1}-{2**64 - 2 + at % 2 if at % 8 < 2 else at}")
    client.xdel("stream", "2-2", "2-3")
    found = [piece[1:] for piece in read(client.dump("stream"), "stream") if piece[0] == ENTRY]
    assert found == [
        [entry_id, *(string for pair in fields.items() for string in pair)]
        for entry_id, fields in client.xrange("stream")
    ]


@pytest.mark.parametrize("size_bytes", [10, 2_020, 2_048, 5_000, 131_072, 400_000])
def test_the_checksum_covers_every_part_of_a_dump(store_server, size_bytes):
    store_server.sync.hset("hash", "field", os.urandom(size_bytes))
    dump = store_server.sync.dump("hash")
    assert len(pairs(dump, "hash")[b"field"]) == size_bytes
    for at in (0, 7, len(dump) // 2, len(dump) - 9, len(dump) - 1):
        with pytest.raises(ValueError, match="checksum"):
            read(dump[:at] + bytes([dump[at] ^ 4]) + dump[at + 1 :], "hash")


async def test_damage_behind_a_right_checksum_raises_only_the_expected_errors(full):
    rng, rejected_count = random.Random(2), 0
    full.server.sync.xgroup_create(full.key("journal"), "audit", 0)
    for root, key_type in (("journal", "stream"), ("control", "hash"), ("tasks", "zset")):
        dump = full.server.sync.dump(full.key(root))[:-10]
        piece = encode(read(sealed(dump), key_type)[0])
        for _ in range(150):
            damaged, other = bytearray(dump), bytearray(piece)
            damaged[rng.randrange(len(dump))] = other[rng.randrange(len(piece))] = rng.randrange(
                256
            )
            for attempt in (
                pieces_of(sealed(bytes(damaged)), key_type, lambda _: None),
                decode(io.BytesIO(other), len(other), key_type),
            ):
                try:
                    list(attempt)
                except (ValueError, struct.error, OverflowError, UnknownEncodingError):
                    rejected_count += 1
    assert rejected_count > 100


async def test_an_archive_of_dumps_is_restored_without_the_command_restore(full, ddq, file):
    client, key = full.server.sync, full.key("journal")
    for name, count in (("audit", 3), ("second", 5)):
        client.xgroup_create(key, name, 0)
        for consumer in "ab":
            client.xreadgroup(name, consumer, {key: ">"}, count=count)
    before = state(full)
    await save_as_dumps(full, ddq, file)
    flush(full)
    full.server.reset_stats()
    assert (await ddq("restore")).status == 0
    assert "restore" not in full.server.commandstats()
    assert state(full) == before


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda dump: dump[:20] + b"?" + dump[21:], "ddq:payloads:{jobs}: its checksum is wrong"),
        (lambda _: b"", "its checksum is wrong"),
        (lambda dump: sealed(dump[:20]), "ends too early"),
        (lambda dump: sealed(b"\x11" + dump[1:-10]), "not a hash"),
        (lambda dump: sealed(b"\x63" + dump[1:-10]), "(type 99); restore the file with ddq 0.10.0"),
        (lambda _: sealed(b"\x10\xc3\x01\x80\xff\xff\xff\xff\x00"), "more than 100 times its size"),
    ],
)
async def test_a_bad_dump_changes_nothing(full, ddq, file, change, message):
    await save_as_dumps(full, ddq, file)
    rewrite(file, lambda members: members.update({PAYLOADS: change(members[PAYLOADS])}))
    flush(full)
    ran = await ddq("restore")
    assert (ran.status, message in ran.said, contents(full.server)) == (2, True, {}), ran.said


@pytest.mark.parametrize("member", [MANIFEST, PAYLOADS])
@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2])
async def test_a_file_that_expands_hugely_is_rejected_unread(full, ddq, file, member, method):
    await ddq("backup")
    rewrite(file, lambda members: members.update({member: bytes(17 * 2**20)}), method)
    assert_rejected_unread(file, "zip -0")


async def test_a_manifest_that_understates_its_size_is_not_unpacked(full, ddq, file):
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(MANIFEST, bytes(17 * 2**20))
        archive.getinfo(MANIFEST).file_size = 100
    assert_rejected_unread(file, "damaged")


def assert_rejected_unread(file, message):
    tracemalloc.start()
    try:
        with pytest.raises(InvalidArgument, match=message), open_backup(file):
            pass
        assert tracemalloc.get_traced_memory()[1] < 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("as_dumps", [False, True])
async def test_very_compressible_payloads_are_restored(queue, ddq, file, as_dumps):
    for number in range(40):
        await queue.add(f"zeros-{number}", bytes(2**19))
    before = tasks(queue.server)
    await (save_as_dumps(queue, ddq, file) if as_dumps else ddq("backup"))
    flush(queue)
    rewrite(file, lambda _: None, zipfile.ZIP_DEFLATED)
    assert "pack them again with `zip -0`" in (await ddq("restore")).said
    rewrite(file, lambda _: None)
    assert (await ddq("restore")).status == 0
    assert tasks(queue.server) == before
