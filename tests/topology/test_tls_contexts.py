"""Connections share a TLS context, but only while their settings and files are the same."""

import pytest

from ddq.store.topology import Node, parse_store_url
from ddq.store.topology.tls import share_context

FILES = ("ca_file", "cert_file", "key_file")


def connection(query=""):
    return parse_store_url(f"rediss://store.invalid?{query}").connection_to(
        Node("store.invalid", 1)
    )


@pytest.mark.parametrize("renewed", [*FILES, "system"])
def test_a_context_is_reused_until_a_file_changes(renewed, tmp_path, monkeypatch):
    for name in (*FILES, "system"):
        (tmp_path / name).write_text("old")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system"))
    query = "&".join(f"{name}={tmp_path / name}" for name in FILES)
    first = connection(query).ssl_context
    assert connection(query).ssl_context is first
    (tmp_path / renewed).write_text("new")
    assert connection(query).ssl_context is not first


def test_a_context_that_verifies_another_name_is_separate():
    aliased, unchecked = connection(), connection("check_hostname=false")
    share_context(aliased, "alias.invalid")
    assert connection().ssl_context not in {aliased.ssl_context, unchecked.ssl_context}
    assert connection().check_hostname
    assert not unchecked.check_hostname
