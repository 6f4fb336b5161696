"""A server loads every whole transaction of its log, and no part of an unfinished transaction."""

import errno
import mmap
import tracemalloc
from unittest.mock import Mock

import pytest
import redis
from hiredis import pack_command

from ddq.node.local.acl import with_replay_rights
from ddq.store.runtime.append_only import trim_transaction
from tests.node.terms.bare import PROGRAMS
from tests.node.test_verify import master
from tests.topology.test_real_tls import free_port

ADMIN = "user admin on >secret ~* &* +@all"
RESTRICTED = "user default on >secret +ping +info (~own:* +get)"
SET_BOTH = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)"


@pytest.fixture(params=PROGRAMS, ids=PROGRAMS.get)
def program(request, monkeypatch):
    monkeypatch.setenv("DDQ_NODE_SERVER", request.param)
    return request.param


def admin(port):
    return redis.Redis("127.0.0.1", port, username="admin", password="secret")


@pytest.mark.slow
@pytest.mark.usefixtures("program")
@pytest.mark.parametrize("directive", ["include", "aclfile"])
async def test_a_restricted_default_user_loses_nothing_and_stays_restricted(directive, tmp_path):
    port, users = free_port(), tmp_path / "users"
    users.write_text(f"{RESTRICTED} \r\n{ADMIN}\r\n")
    lines = f"masteruser admin\n{directive} {users}"
    async with master(tmp_path, port, lines, ("admin", "secret")):
        with admin(port) as client:
            client.eval(SET_BOTH, 2, "a", "b")
    async with master(tmp_path, port, lines, ("admin", "secret")):
        with admin(port) as client:
            assert client.exists("a", "b") == 2
            assert client.acl_dryrun("default", "SET", "a", 1) != b"OK"
            assert client.acl_dryrun("default", "GET", "own:a") == b"OK"
    assert "@write" not in (tmp_path / f"{port}/node.conf").read_text() + users.read_text()


@pytest.mark.slow
@pytest.mark.usefixtures("program")
async def test_unusual_passwords_lose_nothing(tmp_path):
    port, users = free_port(), tmp_path / "users"
    users.write_bytes(b"user default off >abc\\\nuser app on >p\xe4ss >secret ~* +@all\n")
    lines = f"include {users}\nmasteruser app"
    for count in (0, 2):
        async with master(tmp_path, port, lines, ("app", "secret")):
            with redis.Redis("127.0.0.1", port, username="app", password=b"p\xe4ss") as client:
                assert client.exists("a", "b") == count
                client.eval(SET_BOTH, 2, "a", "b")


@pytest.mark.parametrize(
    ("line", "is_default"),
    [
        ("user default off", True),
        ("user default", True),
        ('\tUSER  "default" reset', True),
        ("# user default off", False),
        ("user default-reader on", False),
        ("user Default on", False),
        ("masteruser default", False),
    ],
)
def test_only_the_default_user_gets_the_rights(line, is_default):
    first, second = with_replay_rights(f"{line}\n{ADMIN}").splitlines()
    assert second == ADMIN
    assert first.startswith(f"{line} (~*") if is_default else first == line


@pytest.mark.slow
@pytest.mark.usefixtures("program")
async def test_no_later_start_applies_half_of_a_script(tmp_path):
    port, lines = free_port(), ADMIN
    async with master(tmp_path, port, lines, ("admin", "secret")):
        with admin(port) as client:
            client.eval(SET_BOTH, 2, "first", "second")
    (log,) = tmp_path.glob("*/appendonlydir/*.incr.aof")
    log.write_bytes(log.read_bytes().partition(b"second")[0] + bytes(100))
    for _ in range(2):
        async with master(tmp_path, port, lines, ("admin", "secret")):
            with admin(port) as client:
                assert not client.exists("first", "second")
                client.eval(SET_BOTH, 2, "a", "b")


MULTI, EXEC = pack_command(("MULTI",)), pack_command(("EXEC",))
WRITE = pack_command(("SET", "key", b"a payload with\r\n" + MULTI))


def trimmed(folder, contents):
    (folder / "log.manifest").write_text("file increment seq 1 type i\n")
    (folder / "increment").write_bytes(contents)
    trim_transaction(folder, ".", "log")
    return (folder / "increment").read_bytes()


def test_a_transaction_that_is_cut_anywhere_is_removed(tmp_path):
    whole, last = b"#TS:1\r\n" + MULTI + WRITE + EXEC + WRITE, MULTI + WRITE + EXEC
    for size in range(len(MULTI), len(last)):
        assert trimmed(tmp_path, whole + last[:size]) == whole


@pytest.mark.parametrize("payload", [EXEC, MULTI + EXEC], ids=["EXEC", "transaction"])
def test_a_payload_finishes_no_transaction(payload, tmp_path):
    assert trimmed(tmp_path, MULTI + pack_command(("SET", "key", payload)) + b"*3") == b""


@pytest.mark.parametrize(
    "contents",
    [b"", MULTI + WRITE + EXEC, WRITE * 2, WRITE[:-1], MULTI + bytes(9) + EXEC + MULTI + WRITE],
    ids=["empty", "finished", "payloads", "outside a transaction", "damaged"],
)
def test_any_other_log_is_left_to_the_server(contents, tmp_path):
    assert trimmed(tmp_path, contents) == contents


@pytest.fixture
def without_mmap(monkeypatch):
    monkeypatch.setattr(mmap, "mmap", Mock(side_effect=OSError(errno.ENODEV, "No such device")))


@pytest.mark.usefixtures("without_mmap")
def test_a_transaction_is_found_across_blocks_without_mmap(tmp_path):
    whole, last = b"#" * 200_000 + b"\r\n" + WRITE, MULTI + b"*1\r\n$99999\r\n"
    for size in range(2**16 - len(last) - 1, 2**16 - len(last) + len(MULTI) + 2):
        assert trimmed(tmp_path, whole + last + b"x" * size) == whole


@pytest.mark.parametrize("cut", [b"*1\r\n$99999999999999999999\r\n", b"*"], ids=["payload", "line"])
def test_a_large_log_is_not_read_into_memory(cut, tmp_path):
    trimmed(tmp_path, b"")
    (tmp_path / "increment").write_bytes(WRITE + MULTI + cut + b"x" * 2**24)
    tracemalloc.start()
    try:
        trim_transaction(tmp_path, ".", "log")
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (tmp_path / "increment").read_bytes() == WRITE
    assert peak_bytes < 2**22
