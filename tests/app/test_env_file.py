"""ddq work uses the connection settings that the application loads during its import."""

import os
import sys
from unittest import mock

import pytest

from ddq.cli import main
from ddq.cli.common.exits import UsageError
from ddq.client import Access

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
            assert main(["work", "with_env:app", *flags.split()]) == 2
        del sys.modules["with_env"]
        return connected.call_args

    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    return run


@pytest.mark.parametrize(
    ("flags", "address", "access"),
    [
        ("", "unix:loaded", Access(tls=True, token="loaded")),
        ("-a unix:flag --token-file flag", "unix:flag", Access(tls=True, token_file="flag")),
    ],
)
def test_loaded_variables_count_unless_a_flag_is_given(work, flags, address, access):
    assert work(LOADED, flags) == mock.call(address, mock.ANY, access)


def test_an_invalid_variable_is_named(work, capfd):
    assert work({"DDQ_TLS": "perhaps"}) is None
    assert "DDQ_TLS" in capfd.readouterr().err
