"""A .env file does not replace the settings with which ddq work was started."""

import json

import pytest
import trustme

from ddq.cli import main
from ddq.client import Access
from tests.app.test_env_file import work as work  # noqa: PLC0414 - a fixture
from tests.cli.conftest import TIMEOUT_S, spawn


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
    assert "address from DDQ_ADDRESS; certificate from --tls-cert" in said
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
        ("127.0.0.1:1", "", Access(tls=True, token="secret")),
        ("dns:///LOCALHOST:1", "", Access(tls=True, token="secret")),
        ("localhost:2", "", Access()),
        ("localhost:2", "--token-file a", Access(tls=True, token_file="a")),
        ("localhost:2", "--token-file a --plain-token", Access(token_file="a", plain_token=True)),
    ],
)
def test_loaded_credentials_belong_to_the_loaded_address(work, capfd, address, flags, access):
    loaded = {"DDQ_TOKEN": "secret", "DDQ_TLS": "1"} | ({"DDQ_ADDRESS": address} if address else {})
    assert work(loaded, f"--address localhost:1 {flags}").args[2] == access
    said = capfd.readouterr().err
    assert "address from --address" in said
    assert ("token from DDQ_TOKEN, loaded by the application" in said) == bool(access.token)
    assert "secret" not in said


@pytest.mark.parametrize(
    ("address", "token"),
    [
        ("localhost:2", "secret"),
        ("ipv4:127.0.0.1:2,127.0.0.1:1", "secret"),
        ("ipv4:127.0.0.1:1,127.0.0.1:3", None),
    ],
)
def test_loaded_credentials_apply_to_each_server_of_a_list(work, address, token):
    loaded = {"DDQ_TOKEN": "secret", "DDQ_ADDRESS": "ipv4:127.0.0.1:1,127.0.0.1:2"}
    assert work(loaded, f"--address {address}").args[2].token == token


@pytest.mark.parametrize(
    ("flags", "access"),
    [
        ("--address unix:shell", Access(token="resolved")),
        ("--tls-cert own.pem", Access(token="resolved", tls_cert="own.pem")),
        ("--address unix:other", Access(token="reference")),
        ("--token-file flag", Access(token_file="flag")),
    ],
)
def test_a_resolved_token_yields_to_flags_and_stays_with_its_address(
    work, monkeypatch, flags, access
):
    trustme.CA().issue_cert("worker").private_key_and_cert_chain_pem.write_to_path("own.pem")
    monkeypatch.setenv("DDQ_TOKEN", "reference")
    assert work({"DDQ_TOKEN": "resolved"}, flags).args[2] == access


def test_a_token_may_be_resolved_into_a_file(work, monkeypatch, tmp_path):
    (tmp_path / "resolved").write_text("secret")
    monkeypatch.setenv("DDQ_TOKEN", "reference")
    call = work({"DDQ_TOKEN": "", "DDQ_TOKEN_FILE": "resolved"})
    assert call.args[2] == Access(token_file="resolved")


@pytest.mark.slow
def test_the_commands_token_stays_if_the_server_rejects_the_loaded_one(
    work, monkeypatch, capfd, tmp_path
):
    def create(name, scope):
        assert main(["token", "create", name, "--scope", scope, "--json"]) == 0
        return json.loads(capfd.readouterr().out)["token"]

    def used(own, loaded):
        monkeypatch.setenv("DDQ_TOKEN", own)
        return work({"DDQ_TOKEN": loaded}, address=address.decode()).args[2].token

    monkeypatch.setenv("DDQ_ACCESS_FILE", "access.json")
    web, worker = create("web", "a:produce"), create("worker", "a:consume")
    server = spawn("dev", "--data", "data", "--listen", "127.0.0.1:0", cwd=tmp_path)
    try:
        address = next(line.split()[1] for line in server.stdout if b"address" in line.split())
        assert used(web, worker) == used("reference", worker) == worker
        assert "ignoring" not in capfd.readouterr().err
        assert used(worker, web) == used(worker, "outdated") == worker
        assert "ignoring DDQ_TOKEN" in capfd.readouterr().err
    finally:
        server.terminate()
        server.communicate(timeout=TIMEOUT_S)
