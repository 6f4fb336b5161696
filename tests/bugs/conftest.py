"""The same store as for the stateful tests."""

from __future__ import annotations

from tests.stateful.conftest import connect_machine, start_machine, stateful_socket

__all__ = ["connect_machine", "start_machine", "stateful_socket"]
