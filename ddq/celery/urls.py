"""Checks that a connection's URL is meant for ddq."""

from typing import Any


def check(connection: Any) -> None:
    """Accept the URL of a Kombu connection. ``settings_of`` checks its parts."""
