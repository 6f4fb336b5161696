"""The changes to a server's users that last only while the server is hidden.

Many servers replay each transaction of the append-only file with the default user's permissions,
and skip the writes that the user may not make. Every script of ddq is logged as a transaction, so
`user default off` would lose the tasks at the next start. An ACL *selector* adds the permissions,
the *replay rights*, and leaves the user's rules alone.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable
from pathlib import Path

_MARK = "&ddq-log-replay"
"""An unused channel, which tells this selector from the operator's selectors."""
_DEFAULT_USER = re.compile(
    r"""^([ \t]*["']?(?i:user)["']?[ \t]+["']?default["']?(?:[ \t].*?)??)[ \t\r]*$""", re.MULTILINE
)
_SELECTOR = re.compile(rb"(?<= )\(.*?\)(?= \(|$)")

FOLDER = "node.acl.d"


def with_replay_rights(text: str) -> str:
    """Add the selector to the default user, if this configuration or aclfile defines that user."""
    return _DEFAULT_USER.sub(rf"\1 (~* resetchannels {_MARK} +@write +select)", text)


def revoking_rules(users: Iterable[bytes]) -> list[bytes]:
    """Return the rules for ACL SETUSER that remove the selector, given the reply to ACL LIST."""
    default = next(user for user in users if user.startswith(b"user default "))
    kept = (each for each in _SELECTOR.findall(default) if _MARK.encode() not in each)
    return [b"clearselectors", *kept]


class AclCopy:
    """Adds a temporary user to a server that has an ``aclfile``, without changing that file.

    Such a server accepts no ``user`` line in its configuration, and its ``aclfile`` path cannot
    change while it runs. So the server starts with a copy of the file in a separate folder. That
    folder is then replaced by a symlink to the original's folder, so that ACL LOAD and ACL SAVE use
    the operator's file.

    Args:
        aclfile: the configured path. A relative path is relative to the data folder.

    Attributes:
        path: the ``aclfile`` to give the server, relative to the data folder.
    """

    def __init__(self, data: Path, aclfile: str) -> None:
        self._original = data / aclfile
        self._folder = data / FOLDER
        self.path = f"{FOLDER}/{self._original.name}"

    def write(self, user_line: str) -> None:
        """Write the copy, with one more user and the change of ``with_replay_rights``.

        Raises:
            OSError: the original cannot be read, or the copy cannot be written.
        """
        original = self._original.read_bytes().decode("latin-1")
        users = with_replay_rights(original).encode("latin-1")
        self._remove()
        self._folder.mkdir(mode=0o700)
        copy = self._folder / self._original.name
        copy.touch(0o600)
        copy.write_bytes(b"%s\n%s\n" % (users, user_line.encode()))

    def link_to_original(self) -> None:
        """Replace the copy with a symlink. Call this after the server has read the copy."""
        self._remove()
        self._folder.symlink_to(self._original.parent)

    def _remove(self) -> None:
        if self._folder.is_symlink():
            self._folder.unlink()
        elif self._folder.exists():
            shutil.rmtree(self._folder)
