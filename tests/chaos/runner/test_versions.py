"""A run records its own commit and store, or nothing."""

import subprocess
from types import SimpleNamespace

import pytest

from chaos.clusters import NodeKind
from chaos.runner.versions import checkout_commit, store_version


def test_the_commit_is_that_of_the_checkout_itself(tmp_path, monkeypatch):
    def git(*words):
        return subprocess.check_output(["git", *words], cwd=tmp_path, text=True)

    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(config := tmp_path / "config"))
    config.write_text("[user]\nname = test\nemail = test@example.org\n")
    (tmp_path / "code").touch()
    for command in ("init", "add code", "commit -m first", "tag -m release v1"):
        git(*command.split())
    commit = git("rev-parse", "HEAD")[:12]
    assert checkout_commit(tmp_path) == commit
    (tmp_path / "code").write_text("changed")
    assert checkout_commit(tmp_path) == f"{commit}-dirty"
    (tmp_path / "unpacked").mkdir()
    assert checkout_commit(tmp_path / "unpacked") == ""
    monkeypatch.setenv("PATH", str(tmp_path))
    assert checkout_commit(tmp_path) == ""


@pytest.mark.parametrize(
    ("info", "version"),
    [
        ("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\n", "Valkey 9.1.0"),
        ("redis_version:7.0.15\r\n", "Redis 7.0.15"),
    ],
)
async def test_the_store_is_named_by_a_node_that_answers(info, version):
    nodes = [SimpleNamespace(kind=NodeKind.DATA) for _ in range(2)]

    async def command(node, *_):
        if node is nodes[0]:
            raise ConnectionRefusedError
        return info

    assert await store_version(SimpleNamespace(nodes=nodes, command=command)) == version
