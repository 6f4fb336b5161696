"""Files as editors and shells save them are read correctly, or rejected with the cause."""

from datetime import timedelta
from pathlib import Path

import pytest

from ddq.access.entries import read_entries
from ddq.cli.common.exits import CommandError
from ddq.client import Access, Client, SyncClient
from ddq.config import ConfigurationError
from ddq.config_loader import load, load_file
from tests.access.test_tls import server_settings
from tests.cli.test_sources import read
from tests.support.access import AccessFile
from tests.support.certificates import authority
from tests.support.server import serving

MARK = "\ufeff"
encodings = pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])


@encodings
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_lines_become_utf8_payloads(encoding, end):
    # In UTF-16 the first two characters contain the bytes of LF and CR.
    lines = ["\u4e0a\u4e0d", "", " ä  😀", "a\u2028b"]
    for last in ("", end):
        found = read((MARK + end.join(lines) + last).encode(encoding))
        assert [payload.decode() for _, payload in found] == lines


def test_other_bytes_of_a_line_are_kept():
    assert read(b"a\rb\xe4\0\nc") == [("f:1", b"a\rb\xe4\0"), ("f:2", b"c")]


@pytest.mark.parametrize(
    "data", ["1\n".encode("utf-16-le"), "hello".encode("utf-16-be"), "a\nb".encode("utf-16")[:-1]]
)
def test_unmarked_or_truncated_utf16_lines_are_rejected(data):
    with pytest.raises(CommandError, match=r"UTF-16.*save it as UTF-8"):
        read(data)


@encodings
def test_configuration_and_access_file_may_have_a_mark(tmp_path, encoding):
    path = tmp_path / "ddq.toml"
    path.write_text(f"{MARK}drain_ms = 1234\r\n", encoding)
    assert load(file=path).settings.drain_ms == load_file(path)["drain_ms"] == 1234
    access = AccessFile(tmp_path)
    access.token("*:all", name="shop")
    access.path.write_text(MARK + access.path.read_text(), encoding)
    assert [entry.name for entry in read_entries(access.path)] == ["shop"]


@pytest.mark.parametrize(
    ("data", "cause"), [(b"\n# \xe4", "line 2 is not valid UTF-8"), (b"#\0\n\0", "UTF-16")]
)
def test_an_undecodable_configuration_names_the_cause(tmp_path, data, cause):
    (tmp_path / "ddq.toml").write_bytes(data)
    with pytest.raises(ConfigurationError, match=cause):
        load(file=tmp_path / "ddq.toml")


async def test_certificates_of_a_server_may_have_a_mark(store_server, tmp_path):
    settings = server_settings(tmp_path, mutual=True)
    for name in (settings.tls_server_cert, settings.tls_server_key, settings.tls_client_ca):
        Path(name).write_text(Path(name).read_text(), "utf-8-sig", newline="\r\n")  # noqa: ASYNC240
    cert, key = authority().issue("app.test").write(tmp_path, "app")
    access = Access(tls_ca=str(authority().write(tmp_path)), tls_cert=str(cert), tls_key=str(key))
    async with (
        serving(store_server, settings) as server,
        Client(server.address, access=access) as client,
    ):
        assert (await client.enqueue("t")).created


def test_payloads_and_tracebacks_are_shown_as_they_are(live, topic):
    with SyncClient(live.address) as client:
        client.enqueue(topic, b'[19.90,"a  b"]\n\x1b\xff', task_id="a")
        (lease,) = client.retrieve(topic, wait=timedelta(seconds=30))
        client.nack(lease, error="KeyError: 1\n  File a.py", dead_letter=True)
    one, listed = live.ok("get", topic, "a").out, live.ok("dead", "list", topic, "--payloads").out
    for shown in (one, listed):
        assert r'[19.90,"a  b"]\n\x1b\xff' in shown
        assert "KeyError: 1" in shown
    assert "File a.py" in map(str.strip, one.splitlines())
    assert "File a.py" not in listed
