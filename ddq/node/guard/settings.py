"""Reads a node's promise from its data folder, and checks that its settings allow terms."""

from __future__ import annotations

from pathlib import Path

from ddq.node.guard.access import GUARD_COMMANDS
from ddq.node.guard.state import term_of
from ddq.node.local.config import NAME, PREVIOUS_NAME, Directives

# Scripts and replicas know these commands by their usual names only.
_FIXED_NAMES = ("AUTH", "DEL", "EXEC", "INFO", "MULTI", "PSYNC", "SELECT", "SYNC")


def stored_promise(data: Path) -> int | None:
    """Return the promise in the node's last ``node.conf``; None if the node used no terms."""
    for path in (data / NAME, data / PREVIOUS_NAME):
        if path.exists():
            directives = Directives.of_file(path)
            lines = directives.every("masteruser", "primaryuser")
            terms = (term_of(words[0]) for words in lines if words)
            promise = max((term for term in terms if term is not None), default=None)
            # A file of a start that never opened the port may lack the promise.
            if promise is not None or directives.has_open_port:
                return promise
    return None


def obstacles(directives: Directives) -> list[str]:
    """Return what an operator must change before this node can start; see also overrides.py."""
    needed = {command[0] for command in GUARD_COMMANDS}
    found = [
        f"remove `rename-command {name}`"
        for name, new_name in directives.renamed.items()
        if name in _FIXED_NAMES or (name in needed and not new_name)
    ]
    try:
        f"{directives.password}{directives.default_password}".encode()
    except UnicodeEncodeError:
        found.append("use a password that is valid UTF-8")
    return found
