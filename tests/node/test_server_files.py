"""ddq reads a server's files as that server does."""

import random
import socket

import hiredis
import pytest

from ddq.node.local.config import DEFAULTS, Directives
from ddq.node.local.repair import adopt_folder
from ddq.store.runtime.append_only import AllZerosError, trim_zeros
from ddq.store.runtime.server_words import quoted, split_words
from ddq.store.runtime.stored_files import NO_TOPICS, last_write_ms
from ddq.store.schema.keys import TERM, TOPICS
from tests.node.terms.bare import PORT, PROGRAMS, servers

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("program", PROGRAMS, ids=PROGRAMS.get)]
# After a closing quote, Redis takes a form feed for a space and Valkey 9 does not.
PIECES = (*"\"'\\ \t#anxé\x85\u2028", "a\x0c", "\\x41", "\\xc3\\xa9", "\\xff", '\\"', "\\'", "\\\\")


def words_of_the_server(ip, line):
    """A server splits an inline command with the function that splits its files' lines."""
    with socket.create_connection((ip, PORT)) as connection:
        connection.sendall(f'EVAL "return ARGV" 0 {line}\n'.encode(errors="surrogateescape"))
        reader = hiredis.Reader(encoding="utf-8", errors="surrogateescape")
        while (reply := reader.gets()) is False:
            reader.feed(connection.recv(4096))
    return reply


async def test_lines_are_split_and_quoted_as_by_the_server(program):
    draw, accepted = random.Random(1), 0
    async with servers(program) as start:
        server = await start()
        for _ in range(1500):
            line = "a" + "".join(draw.choices(PIECES, k=draw.randrange(9))) + " z"
            if isinstance(words := words_of_the_server(server.ip, line), list):
                accepted += 1
                assert split_words(line) == words, ascii(line)
                assert words_of_the_server(server.ip, " ".join(map(quoted, words))) == words
    assert accepted > 500


@pytest.mark.parametrize(
    "written", [r"k3\Vq9x", r'"k3\x5cV\xc3\xa9\n"', r"'it\'s \x41'", "a#b", "a\x0cb\u2028c"]
)
async def test_a_password_is_the_one_that_the_server_wants(program, written):
    async with servers(program) as start:
        server = await start(f"masterauth {written}")
        _, password = await server("CONFIG", "GET", "masterauth")
        assert Directives(f"masterauth {written}\r\n").password.encode() == password
        await server("CONFIG", "REWRITE")
        assert Directives.of_file(server.folder / "node.conf").password.encode() == password


@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("key", [TOPICS, TERM])
async def test_the_server_tells_whether_its_base_file_has_topics(program, preamble, key):
    lines = ["appendonly yes", f"aof-use-rdb-preamble {preamble}", 'appendfilename "it\'s é"']
    async with servers(program) as start:
        server = await start(*lines)
        # The value has the bytes by which a search would recognize the key.
        await server.send(("SELECT", 3), ("HSET", key, "#", f"\n{TOPICS}\r\n{TOPICS}"))
        await server("BGREWRITEAOF")
        await server.until("aof_rewrite_in_progress", 0)
        await server.child.kill()
        (log,) = server.folder.glob("*/*.incr.aof")
        log.write_bytes(bytes(600))
        files = {each: each.read_bytes() for each in log.parent.iterdir()}
        if key == TOPICS:
            trim_zeros(server.folder, program, None, "it's é")
            files[log] = b""
        else:
            with pytest.raises(AllZerosError):
                trim_zeros(server.folder, program, None, "it's é")
        assert {each: each.read_bytes() for each in log.parent.iterdir()} == files


def test_a_base_file_that_ddq_cannot_read_is_left_to_the_server(program, tmp_path):
    (tmp_path / "log.manifest").write_text("file base seq 2 type b\nfile tail seq 2 type i\n")
    (tmp_path / "base").write_bytes(b"VALKEY999" + random.Random(1).randbytes(500))
    (tmp_path / "tail").write_bytes(bytes(9))
    trim_zeros(tmp_path, program, ".", "log")
    assert not (tmp_path / "tail").read_bytes()


async def write(server, at_ms, *then):
    await server.send(
        ("HSET", TOPICS, "#", 1), ("HSET", "ddq:control:{a}", "mark_ms", at_ms), *then
    )


async def test_a_snapshot_becomes_the_log_unless_the_node_is_to_start_empty(program):
    async with servers(program) as start:
        server = await start()
        await write(server, 7, ("SAVE",))
        await server.child.kill()
        log = server.folder / "appendonly.aof"
        for _ in range(2):
            adopt_folder(Directives(""), server.folder, program)
            assert last_write_ms(program, log) == 7
        # A replica's full sync leaves a snapshot.
        (server.folder / "node.conf").write_text("appendonly yes")
        log.unlink()
        adopt_folder(Directives(""), server.folder, program)
        assert not log.exists()


@pytest.mark.parametrize("keeps_log", ["yes", "no"])
async def test_a_log_that_is_older_than_the_snapshot_is_rejected(program, keeps_log):
    async with servers(program) as start:
        server = await start("appendonly yes", "appendfsync always")
        data, folder = server.folder, server.folder / "appendonlydir"
        assert last_write_ms(program, folder / "appendonly.aof.manifest") == NO_TOPICS
        await write(server, 7, ("CONFIG", "SET", "appendonly", keeps_log))
        await write(server, 8, ("SAVE",))
        await server.child.kill()
        (data / "node.conf").write_text("appendonly no")
        (data / "node.conf.previous").write_text("appendonly yes")
        files, settings = {at: at.read_bytes() for at in folder.iterdir()}, Directives(DEFAULTS)
        if keeps_log == "no":
            with pytest.raises(ValueError, match=f"`appendonly no`, move {folder} out"):
                adopt_folder(settings, data, program)
            folder.rename(data.parent / "obsolete")
            adopt_folder(settings, data, program)
            assert last_write_ms(program, data / "appendonly.aof") == 8
        else:
            adopt_folder(settings, data, program)
            assert {at: at.read_bytes() for at in folder.iterdir()} == files


@pytest.mark.parametrize(
    "line", ["appendfilename own.aof", "appenddirname own", "dbfilename o.rdb"]
)
async def test_data_under_other_names_is_rejected_until_the_settings_name_it(program, line):
    async with servers(program) as start:
        server = await start("appendonly yes", "appendfsync always", line)
        await write(server, 7, ("SAVE",))
        await server.child.kill()
        (server.folder / "node.conf").unlink()
        with pytest.raises(ValueError, match="the settings name other files"):
            adopt_folder(Directives(DEFAULTS), server.folder, program)
        adopt_folder(Directives(DEFAULTS + line), server.folder, program)
