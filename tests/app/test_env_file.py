"""ddq work uses the connection settings that the application loads during its import."""

import os
import sys
from unittest import mock

import pytest

from ddq.app import App
from ddq.app.connection import Connection
from ddq.cli import main
from ddq.cli.common.exits import UsageError
from ddq.client import Access
from ddq.processes.work.child import Assignment

LOADED = {"DDQ_ADDRESS": "unix:loaded", "DDQ_TOKEN": "loaded", "DDQ_TLS": "1"}


@pytest.fixture
def work(tmp_path, monkeypatch):
    def run(variables, flags="", address="unix:shell"):
        source = f"import os, ddq.app; app = ddq.app.App('a'); os.environ.update({variables})"
        (tmp_path / "with_env.py").write_text(source)
        with (
            mock.patch.dict(os.environ, DDQ_ADDRESS=address),
            mock.patch("ddq.cli.work.flags.connected", side_effect=UsageError("end")) as connected,
        ):
            assert main(["work", "with_env:app", *flags.split()], parent=parent) == 2
        del sys.modules["with_env"]
        return connected.call_args

    parent = mock.Mock(assignment=Assignment([], 0))
    # Restored after the test, since the command replaces it.
    monkeypatch.setattr(Connection, "resolve", Connection.resolve)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    return run


@pytest.mark.parametrize(
    ("flags", "address", "access"),
    [
        ("", "unix:loaded", Access(tls=True, token="loaded")),
        ("--token-file flag", "unix:loaded", Access(tls=True, token_file="flag")),
        ("-a unix:flag --token-file flag", "unix:flag", Access(token_file="flag")),
    ],
)
def test_loaded_variables_count_unless_a_flag_is_given(work, flags, address, access):
    assert work(LOADED, flags) == mock.call(address, mock.ANY, access)


def test_an_invalid_variable_is_named(work, capfd):
    assert work({"DDQ_TLS": "perhaps"}) is None
    assert "DDQ_TLS" in capfd.readouterr().err


OWN, GIVEN = Access(token="own"), Access(token_file="flag")


@pytest.mark.parametrize(
    ("flags", "arguments", "used"),
    [
        ("-a unix:flag --token-file flag", {}, ("unix:flag", GIVEN)),
        ("-a unix:flag --token-file flag", {"access": OWN}, ("unix:flag", GIVEN)),
        ("-a unix:flag", {"access": OWN}, ("unix:flag", OWN)),
        ("-a unix:flag --token-file flag", {"address": "unix:flag"}, ("unix:flag", GIVEN)),
        ("-a unix:flag --token-file flag", {"address": "unix:own"}, ("unix:own", Access())),
        ("--token-file flag", {"address": "unix:own", "access": OWN}, ("unix:own", OWN)),
    ],
)
def test_the_command_connects_every_app_without_an_address(work, flags, arguments, used):
    work({}, flags)
    with mock.patch("ddq.app.connection.SyncClient") as client:
        App("imported-later", **arguments)._connect()
    assert client.call_args == mock.call(used[0], access=used[1])
