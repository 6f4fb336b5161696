"""Starts the helper process. Forked processes share their parent's helper."""

import contextlib
import dataclasses
import json
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from kombu.exceptions import KombuError

from ddq.celery import link
from ddq.celery.settings import Settings

_PATH_MAX_BYTES = 64
"""A socket's whole path may have about 100 bytes."""

# A warm shutdown still needs the helper, and a service manager signals all processes at once.
_PROGRAM = """
import json, signal, sys
for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
    signal.signal(number, signal.SIG_IGN)
orders = json.loads(sys.stdin.readline())
sys.path[:] = orders.pop("path")
from ddq.celery.helper.main import main
main(**orders)
"""

_helpers: dict[Settings, tuple[str, subprocess.Popen[bytes]]] = {}


def helper_path(settings: Settings, *, check: bool = False) -> str:
    """Return the path of the helper's socket. Start a helper if there is none, or it is gone."""
    with link.starting():
        if check and settings in _helpers:
            try:
                link.Link(_helpers[settings][0]).close()
            except ConnectionError:
                path, process = _helpers.pop(settings)
                with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                    process.communicate(timeout=0)
                remove_socket(path)
        if settings not in _helpers:
            _helpers[settings] = _start(settings)
        return _helpers[settings][0]


def remove_socket(path: str) -> None:
    """Remove a helper's socket with its folder."""
    with contextlib.suppress(OSError):
        Path(path).unlink()
        Path(path).parent.rmdir()


def _start(settings: Settings) -> tuple[str, subprocess.Popen[bytes]]:
    if sys.platform == "win32":
        # Not an OSError, which Celery would take for an outage and retry.
        raise KombuError(
            "ddq's Celery transport does not work on Windows; run the application in WSL or in a "
            "container"
        )
    parent = None if len(os.fsencode(tempfile.gettempdir())) <= _PATH_MAX_BYTES else "/tmp"  # noqa: S108
    # Only this user can enter the folder.
    path = str(Path(tempfile.mkdtemp(prefix="ddq-celery-", dir=parent), "socket"))
    try:
        with socket.create_server(path, family=socket.AF_UNIX, backlog=1024) as listener:
            Path(path).chmod(0o600)
            # The helper exits after all processes that hold its stdin, and all its connections.
            process = subprocess.Popen(
                [_python(), "-P", "-c", _PROGRAM, "ddq-celery-helper"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
            # Not as arguments, since other users can read those, and the settings may have a token.
            orders = {"listener": listener.fileno(), "settings": dataclasses.asdict(settings)}
        assert process.stdin is not None
        process.stdin.write(json.dumps(orders | {"path": [*map(str, sys.path)]}).encode() + b"\n")
        process.stdin.flush()
    except OSError:
        remove_socket(path)
        raise
    return path, process


def _python() -> str:
    """Return the interpreter. Under uWSGI and mod_wsgi, sys.executable is the web server."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    if Path(sys.executable or "").name.lower().startswith("python"):
        return sys.executable
    found = (Path(prefix, "bin", name) for prefix in (sys.prefix, sys.base_prefix))
    return str(next(filter(Path.exists, found), name))
