"""Keeps a data node's passwords from other users, without locking out a backup job.

CONFIG REWRITE and ACL SAVE replace a file with passwords, and only the umask limits its mode. So
the server needs a strict umask, which would also close each new task file. A folder whose task
files are shared therefore gets a default ACL, which replaces the umask for new files. The ACL does
not open ``node.conf``, because the server sets that file's mode explicitly.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import struct
import sys
from pathlib import Path

from ddq.node.local.config import NAME, PREVIOUS_NAME, Directives
from ddq.store.runtime.privacy import (
    LOG_FOLDER,
    closing_advice,
    exposes_password,
    exposes_tasks,
    is_shared,
)

# The write bits stay as they are, because they decide who can connect to a Unix socket.
_NO_READING = 0o055
# The attribute's format is that of Linux's posix_acl_xattr.h.
_DEFAULT_ACL = "system.posix_acl_default"
_ACL_VERSION = 2
_OWNER, _GROUP, _OTHERS = 0x01, 0x04, 0x20

_log = logging.getLogger(__name__)


def protect_files(data: Path, directives: Directives) -> None:
    """Close the existing files with passwords, and set the umask that the server inherits."""
    for name in (NAME, PREVIOUS_NAME):
        # warn_of_exposure reports a file that belongs to another user.
        with contextlib.suppress(OSError):
            (data / name).chmod(0o600)
    for setting in ("logfile", "pidfile"):
        # Monitoring reads these files, so they get the operator's umask.
        if path := directives.value(setting):
            with contextlib.suppress(OSError):
                (data / path).touch(exist_ok=False)
    umask = os.umask(0o077)
    os.umask(umask | _NO_READING)
    dirname = directives.value("appenddirname") or LOG_FOLDER
    if _NO_READING & ~umask and is_shared(data, dirname):
        try:
            # A log rewrite creates its base file in the data folder, and then moves it.
            for folder in filter(Path.is_dir, (data, data / dirname)):
                _set_default_mode(folder, 0o777 & ~umask)
        except OSError as error:
            _log.warning(
                "only this node's user can read new task files in %(folder)s, because the folder "
                "accepts no default ACL (%(error)s); run a job that copies them as that user",
                {"folder": str(data), "error": error.strerror},
            )


def warn_of_exposure(data: Path, directives: Directives, config: Path | None) -> None:
    """Log the files that every user can read, and whose modes are the operator's choice."""
    files = [*([config] if config else ()), *directives.included, data / PREVIOUS_NAME]
    if aclfile := directives.value("aclfile"):
        files.append(data / aclfile)
    exposed = dict.fromkeys(filter(exposes_password, files), "a password")
    if exposes_tasks(data, directives.value("appenddirname")):
        exposed[data] = "the tasks"
    for path, secret in exposed.items():
        _log.warning(
            "other users of this host can read %(contents)s in %(path)s; %(remedy)s",
            {"contents": secret, "path": str(path), "remedy": closing_advice(path)},
        )


def _set_default_mode(folder: Path, mode: int) -> None:
    """Give the folder a default ACL with this mode, unless it has a default ACL already."""
    if sys.platform != "linux":
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))
    if _DEFAULT_ACL not in os.listxattr(folder):
        rights = {_OWNER: mode >> 6, _GROUP: mode >> 3 & 7, _OTHERS: mode & 7}
        entries = b"".join(struct.pack("<HHi", tag, bits, -1) for tag, bits in rights.items())
        os.setxattr(folder, _DEFAULT_ACL, struct.pack("<I", _ACL_VERSION) + entries)
