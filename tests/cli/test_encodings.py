"""Files as editors and shells save them are read correctly, or rejected with the cause."""

import gzip
from datetime import timedelta
from pathlib import Path

import pytest

from ddq.access.entries import AccessFileError, read_entries
from ddq.base.config_loader import load, load_file
from ddq.client import Access, Client, SyncClient
from tests.access.test_tls import server_settings
from tests.support.access import AccessFile
from tests.support.certificates import authority
from tests.support.server import serving

MARK = "\ufeff"


def test_configuration_and_access_file_may_have_a_mark(tmp_path):
    path = tmp_path / "ddq.toml"
    path.write_text(f"{MARK}drain_ms = 1234\r\n", "utf-8")
    assert load(file=path).settings.drain_ms == load_file(path)["drain_ms"] == 1234
    access = AccessFile(tmp_path)
    access.token("*:all", name="shop")
    access.path.write_text(MARK + access.path.read_text(), "utf-8")
    assert [entry.name for entry in read_entries(access.path)] == ["shop"]


@pytest.mark.parametrize(
    "command",
    [
        "stats --address 127.0.0.1:1 --token-file {}",
        "stats --address 127.0.0.1:1 --tls-ca {}",
        "config show --config {}",
        "token list --access-file {}",
        "serve --store rediss://127.0.0.1:1?ca_file={}",
        "serve --store redis://127.0.0.1:1 --listen 127.0.0.1:0 --tls-server-cert {}",
        "terms status --sentinels 127.0.0.1:1 --sentinel-tls --sentinel-ca {}",
    ],
)
@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"\r\n# \xe4", "line 2 is not valid UTF-8; save the file as"),
        ("a".encode("utf-16"), "line 1 is not valid UTF-8; save the file as"),
        ("a".encode("utf-16-le"), "line 1 has a NUL byte; save the file as"),
        (gzip.compress(b"a", mtime=0), "line 1 is not valid UTF-8; save the file as"),
        (None, "larger than the limit of"),
    ],
    ids=["latin-1", "utf-16", "unmarked", "gzip", "endless"],
)
def test_other_files_are_rejected_with_name_and_cause(cli, tmp_path, command, data, cause):
    path = tmp_path / "wrong"
    if data is None:
        path.symlink_to("/dev/zero")
    else:
        path.write_bytes(data)
    ran = cli(*command.format(path).split())
    assert ran.status
    assert str(path) in ran.err
    assert cause in ran.err


@pytest.mark.parametrize(
    ("command", "start"), [("config show --config", "store = "), ("token list --access-file", "")]
)
def test_deep_nesting_is_rejected(cli, tmp_path, command, start):
    (path := tmp_path / "deep").write_text(start + "[" * 500_000 + "]" * 500_000)
    assert "is nested too deeply" in cli(*command.split(), str(path)).err


def test_an_access_file_does_not_grow_past_its_limit(tmp_path, monkeypatch):
    access = AccessFile(tmp_path)
    access.token("*:all", name="shop")
    monkeypatch.setattr("ddq.access.entries.ACCESS_MAX_KIB", 1)
    with pytest.raises(AccessFileError, match="exceed the limit"):
        access.token("*:all", name="x" * 1024)
    assert [entry.name for entry in read_entries(access.path)] == ["shop"]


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
