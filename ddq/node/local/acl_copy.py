"""Adds a temporary user to a server that has an ``aclfile``, without changing that file.

Such a server accepts no ``user`` line in its configuration, and its ``aclfile`` path cannot change
while it runs. So the server starts with a copy of the file in a separate folder. That folder is
then replaced by a symlink to the original's folder, so that ACL LOAD and ACL SAVE use the
operator's file.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from ddq.node.local.replay_rights import with_replay_rights

FOLDER = "node.acl.d"


class AclCopy:
    """A temporary copy of an ``aclfile``, kept in the data folder.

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
