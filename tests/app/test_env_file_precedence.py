"""A .env file does not replace the settings with which ddq work was started."""

import pytest
import trustme

from ddq.client import Access
from tests.app.test_env_file import work as work  # noqa: PLC0414 - a fixture


def test_a_loaded_token_file_does_not_replace_the_commands_token(work, monkeypatch):
    monkeypatch.setenv("DDQ_TOKEN", "shell")
    assert work({"DDQ_TOKEN_FILE": "loaded"}).args[2] == Access(token="shell")


def test_loaded_variables_add_only_what_the_config_file_lacks(work, tmp_path):
    (tmp_path / "ddq.toml").write_text(f'token_file = "{tmp_path}/own"')
    call = work({"DDQ_TOKEN_FILE": "loaded", "DDQ_TLS": "1"}, "--config ddq.toml")
    assert call.args[2] == Access(tls=True, token_file=f"{tmp_path}/own")


@pytest.mark.parametrize("variable", ["DDQ_TOKEN", "DDQ_TOKEN_FILE", "DDQ_TLS_KEY"])
def test_the_commands_certificate_stays_its_identity(work, variable, capfd, monkeypatch):
    trustme.CA().issue_cert("worker").private_key_and_cert_chain_pem.write_to_path("own.pem")
    assert work({variable: "web"}, "--tls-cert own.pem").args[2] == Access(tls_cert="own.pem")
    said = capfd.readouterr().err
    assert f"ignoring {variable}," in said
    monkeypatch.setenv("DDQ_TOKEN", "web")
    assert work({"DDQ_TOKEN": "web"}, "--tls-cert own.pem").args[2].token == "web"


@pytest.mark.parametrize(
    ("loaded", "access"),
    [
        ({"DDQ_TOKEN": "web"}, Access(token="web")),
        ({"DDQ_TOKEN": "web", "DDQ_ADDRESS": "unix:web"}, Access(token="web")),
        ({"DDQ_TLS_CERT": "web"}, Access(token="shell", tls_cert="web")),
    ],
)
def test_the_import_may_overwrite_the_commands_token(work, monkeypatch, loaded, access):
    monkeypatch.setenv("DDQ_TOKEN", "shell")
    assert work(loaded).args[2] == access


@pytest.mark.parametrize(
    ("address", "flags", "access"),
    [
        (None, "", Access(tls=True, token="secret")),
        ("localhost:1", "", Access(tls=True, token="secret")),
        ("localhost:2", "", Access()),
        ("localhost:2", "--token-file a", Access(token_file="a")),
        ("localhost:2", "--token-file a --plain-token", Access(token_file="a", plain_token=True)),
    ],
)
def test_loaded_credentials_belong_to_the_loaded_address(work, capfd, address, flags, access):
    loaded = {"DDQ_TOKEN": "secret", "DDQ_TLS": "1"} | ({"DDQ_ADDRESS": address} if address else {})
    assert work(loaded, f"--address localhost:1 {flags}").args[2] == access
    said = capfd.readouterr().err
    assert ("ignoring DDQ_TLS, DDQ_TOKEN" in said) == (not access.token)
    assert "secret" not in said


@pytest.mark.parametrize(
    ("flags", "access"),
    [
        ("--address unix:shell", Access(token="resolved")),
        ("--tls-cert own.pem", Access(token="resolved", tls_cert="own.pem")),
        ("--token-file flag", Access(token_file="flag")),
    ],
)
def test_a_resolved_token_yields_to_flags(work, monkeypatch, flags, access):
    trustme.CA().issue_cert("worker").private_key_and_cert_chain_pem.write_to_path("own.pem")
    monkeypatch.setenv("DDQ_TOKEN", "reference")
    assert work({"DDQ_TOKEN": "resolved"}, flags).args[2] == access


def test_a_token_may_be_resolved_into_a_file(work, monkeypatch, tmp_path):
    (tmp_path / "resolved").write_text("secret")
    monkeypatch.setenv("DDQ_TOKEN", "reference")
    call = work({"DDQ_TOKEN": "", "DDQ_TOKEN_FILE": "resolved"})
    assert call.args[2] == Access(token_file="resolved")
