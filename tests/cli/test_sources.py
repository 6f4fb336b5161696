"""Payloads from lines are UTF-8 text of a limited size."""

import gzip
import os
from itertools import repeat
from pathlib import Path
from threading import Event

import pytest

from ddq.cli.common.exits import UsageError
from ddq.cli.sources import Stopped, _lines, from_file, from_lines
from ddq.config import LIMITS

MAX_BYTES = LIMITS.payload_max_bytes
MARK = b"\xef\xbb\xbf"


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(content, **options):
        Path("f").write_bytes(content)
        return [(each.name, each.payload) for each in from_lines(Path("f"), Event(), **options)]

    return read


@pytest.fixture
def pipe():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), os.fdopen(writing, "wb", buffering=0) as writer:
        yield Path(f"/dev/fd/{reading}"), writer


@pytest.mark.parametrize("mark", [b"", MARK])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_lines_may_have_a_mark_and_any_ending(read, mark, end):
    lines = ["\u4e0a\u4e0d", "", " ä  😀", "\ufeffa\u2028b"]
    for last in ("", end):
        data = mark + (end.join(lines) + last).encode()
        assert [payload.decode() for _, payload in read(data)] == lines
        assert list(_lines(Path("f"), (bytes([each]) for each in data))) == lines
    assert read(mark) == []


def test_a_line_that_is_too_large_is_named_and_the_next_one_read(read):
    largest = b"x" * MAX_BYTES
    content = MARK + largest + b"\r\n" + largest + b"y\n" + largest * 3 + b"\nend"
    assert read(content) == [("f:1", largest), ("f:2", None), ("f:3", None), ("f:4", b"end")]


def test_endless_input_is_rejected():
    with pytest.raises(OSError, match="line 1 is longer than 16 MiB"):
        next(_lines(Path("f"), repeat(b"x" * MAX_BYTES)))
    with pytest.raises(UsageError, match="/dev/zero: line 1 has a NUL byte"):
        next(from_lines(Path("/dev/zero"), Event()))
    assert from_file(Path("/dev/zero"), Event()).payload is None


def test_blank_lines_are_tasks_unless_they_are_to_be_skipped(read):
    content = b"a\n\n \t\r\nb\n"
    assert [payload for _, payload in read(content)] == [b"a", b"", b" \t", b"b"]
    # Names stay: the same command once more adds nothing twice.
    assert read(content, skip_blank=True) == [("f:1", b"a"), ("f:4", b"b")]


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"ok\n" * 30_000 + b"\xe4\n", "line 30001 is not valid UTF-8"),
        (b"ok\n\xc3", "line 2 is not valid UTF-8"),
        ("a\nb".encode("utf-16"), "line 1 is not valid UTF-8"),
        ("a\nb".encode("utf-16-le"), "line 1 has a NUL byte"),
        (gzip.compress(b"a\nb", mtime=0), "line 1 is not valid UTF-8"),
    ],
    ids=["latin-1", "truncated", "utf-16", "unmarked", "gzip"],
)
def test_a_file_that_is_not_text_gives_no_line_but_is_a_valid_payload(tmp_path, data, cause):
    (path := tmp_path / "list").write_bytes(data)
    with pytest.raises(UsageError, match=f"list: {cause}; save the file as"):
        next(from_lines(path, Event()))
    assert from_file(path, Event()).payload == data


def test_a_pipe_is_read_up_to_its_first_invalid_line(pipe):
    path, writer = pipe
    writer.write(b"a\n\xe4\nb\n")
    sources = from_lines(path, Event())
    assert next(sources).payload == b"a"
    with pytest.raises(UsageError, match="line 2 is not valid"):
        next(sources)


def test_a_signal_keeps_the_complete_lines_in_a_pipe(pipe):
    (path, writer), stop = pipe, Event()
    writer.write(b"a\n")
    sources = from_lines(path, stop)
    assert next(sources).payload == b"a"
    writer.write(b"b\nhal")
    stop.set()
    assert next(sources).payload == b"b"
    with pytest.raises(Stopped):
        next(sources)
