"""ddq reads a server's files as that server does."""

import random
import socket
import subprocess

import hiredis
import pytest

from ddq.node.local.config import Directives
from ddq.node.local.repair import adopt_snapshot
from ddq.store.runtime.append_only import AllZerosError, trim_zeros
from ddq.store.runtime.server_words import quoted, split_words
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


async def test_a_snapshot_becomes_the_log_unless_a_log_may_be_newer(program):
    async with servers(program) as start:
        server = await start()
        await server.send(("SET", "kept", 1), ("SAVE",))
        await server.child.kill()
        data, settings = server.folder, Directives("")

        def load():
            """Return what a server with a log prints while it starts."""
            command = [program, "--appendonly", "yes", "--port", "0", "--unixsocket", "s"]
            with subprocess.Popen(command, cwd=data, stdout=subprocess.PIPE, text=True) as process:
                log = []
                while "ready to accept" not in "".join(log).lower():
                    log.append(process.stdout.readline())
                    assert log[-1], log
                process.kill()
            return "".join(log)

        adopt_snapshot(settings, data)
        assert "keys loaded: 1" in load()
        with pytest.raises(ValueError, match="move the older one away"):
            adopt_snapshot(settings, data)
        (data / "appendonlydir").rename(data / "older")
        adopt_snapshot(settings, data)
        assert "keys loaded: 1" in load()

        # A replica's full sync leaves a snapshot, which a node that is to start empty ignores.
        (data / "node.conf").write_text("appendonly yes")
        (data / "appendonlydir").rename(data / "damaged")
        adopt_snapshot(settings, data)
        assert "keys loaded: 1" not in load()
