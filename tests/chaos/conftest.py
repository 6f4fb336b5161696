"""Keeps the harness's own tests away from the machine's container engine."""

import pytest


@pytest.fixture(autouse=True)
def reachable_engine(monkeypatch):
    """Let commands accept ``--cluster docker`` without creating a network to probe the engine."""
    monkeypatch.setattr("chaos.clusters.docker.why_unreachable", lambda: None)
