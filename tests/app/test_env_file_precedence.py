"""A .env file does not replace the settings with which ddq work was started."""

from ddq.client import Access
from tests.app.test_env_file import work as work  # noqa: PLC0414 - a fixture


def test_a_loaded_token_file_does_not_replace_the_commands_token(work, monkeypatch):
    monkeypatch.setenv("DDQ_TOKEN", "shell")
    assert work({"DDQ_TOKEN_FILE": "loaded"}).args[2] == Access(token="shell")


def test_loaded_variables_add_only_what_the_config_file_lacks(work, tmp_path):
    (tmp_path / "ddq.toml").write_text(f'token_file = "{tmp_path}/own"')
    call = work({"DDQ_TOKEN_FILE": "loaded", "DDQ_TLS": "1"}, "--config ddq.toml")
    assert call.args[2] == Access(tls=True, token_file=f"{tmp_path}/own")
