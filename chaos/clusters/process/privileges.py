"""Gives an ordinary user the rights to drop packets and to mount small disks.

The harness starts itself again in a user namespace with a network and mounts of its own. The user
keeps their id there, and has capabilities over that namespace only. Its rules and mounts disappear
with its last process.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path

SWITCH = "CHAOS_NAMESPACE"
"""With the value ``no``, the harness stays in the machine's own network."""
_INSIDE = "inside"
_CARRIED = "CHAOS_CARRIED"
_UNSHARE = ("unshare", "--user", "--map-current-user", "--keep-caps", "--net", "--mount", "--")
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 0x1
_IFREQ = "16sH22x"

_command: Sequence[str] = ()
_why_not = ""


class Capability(IntEnum):
    """The bits of Linux's capabilities."""

    NET_ADMIN = 12
    SYS_ADMIN = 21


def find_program(name: str) -> str | None:
    """Return the path of a program. An ordinary user's PATH may lack the system's programs."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def why_denied(capability: Capability) -> str | None:
    """Return why this process lacks a capability and what would help; None if it has it."""
    if (os.geteuid() == 0 or is_inside()) and _has(capability):
        return None
    return f"needs root{_why_not}; {'or ' * bool(_why_not)}run this as root"


def _has(capability: Capability) -> bool:
    try:
        status = Path("/proc/self/status").read_text()
    except OSError:
        return False
    return bool(int(status.partition("CapEff:")[2].split()[0], 16) >> capability & 1)


def allow_restart(command: Sequence[str]) -> None:
    """Let ``acquire`` replace this process by a command. Only a program's entry point may."""
    global _command
    _command = command


def acquire(carried: str = "") -> str:
    """Restart the program in a namespace if it lacks a capability, and this machine allows that.

    The namespace reaches no other network, so call this after all downloads.

    Returns:
        ``carried``, as it was before the restart.
    """
    global _why_not
    if is_inside():
        _start_loopback()
        return os.environ.get(_CARRIED, carried)
    if _command and not all(map(_has, Capability)):
        _why_not = f" or a user namespace, but {why}" if (why := _why_no_namespace()) else ""
        if not why:
            sys.stdout.flush()
            variables = os.environ | {SWITCH: _INSIDE, _CARRIED: carried}
            os.execvpe(_UNSHARE[0], [*_UNSHARE, *_command], variables)
    return carried


def is_inside() -> bool:
    """Return whether the harness runs in a namespace of its own."""
    return os.environ.get(SWITCH) == _INSIDE


def _why_no_namespace() -> str:
    if os.environ.get(SWITCH) == "no":
        return f"{SWITCH}=no rules that out; unset it"
    if shutil.which(_UNSHARE[0]) is None:
        return "unshare is missing; install the package util-linux"
    # Some systems allow the namespace, and deny its capabilities.
    probe = [*_UNSHARE, "mount", "-t", "tmpfs", "ddq-chaos", tempfile.gettempdir()]
    done = subprocess.run(probe, capture_output=True, text=True, check=False)
    if done.returncode == 0:
        return ""
    error = done.stderr.strip().partition("\n")[0]
    remedy = "on Ubuntu, sysctl kernel.apparmor_restrict_unprivileged_userns=0 allows it"
    return f"this system forbids one: {error}; {remedy}"


def _start_loopback() -> None:
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, _SIOCSIFFLAGS, struct.pack(_IFREQ, b"lo", _IFF_UP))
