"""Starts the helper process. Forked processes share their parent's helper."""

import contextlib
import dataclasses
import json
import os
import socket
import subprocess
import sys
import tempfile
from importlib import import_module
from importlib.machinery import BuiltinImporter
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType

from kombu.exceptions import KombuError

from ddq.celery import link
from ddq.celery.settings import Settings
from ddq.celery.socket_file import remove_socket

_PATH_MAX_BYTES = 64
"""A socket's whole path may have about 100 bytes."""

_ROOT = str(Path(__file__).absolute().parents[2])
"""The helper loads this copy of ddq, whatever other copies the path has."""
EXIT_WAIT_S = 3.0
"""How long an exiting process waits for its helper."""

_PROGRAM = """
import gc, signal, sys
# A warm shutdown still needs the helper, and a service manager signals all processes at once.
for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
    signal.signal(number, signal.SIG_IGN)
gc.disable()  # Imports make little garbage.
import importlib.util, json
orders = json.loads(sys.stdin.readline())
standard, path = sys.path[:], orders.pop("path")
sys.path[:] = [*standard, orders.pop("root")]
import ddq
sys.path[:] = [*standard, *orders.pop("libraries")]
# The package's own code would load Celery, which the helper does not use.
ddq.celery = importlib.util.module_from_spec(importlib.util.find_spec("ddq.celery"))
sys.modules["ddq.celery"] = ddq.celery
try:
    from ddq.celery.helper.main import main
except ImportError:  # A bundle may have stripped the metadata from its packages.
    sys.path += path
    from ddq.celery.helper.main import main
gc.freeze()
gc.enable()
main(**orders)
"""


class _Reaper:
    """Ends a helper with its parent. A Celery worker that is process 1 reaps no orphan.

    A finalizer runs after all of the application's ``atexit`` functions, which may still publish.
    The module's globals may be gone by then, so the reaper keeps what it needs.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process, self._parent, self._wait_s = process, os.getpid(), EXIT_WAIT_S
        self._sys, self._close_links = sys, link.close_all
        assert process.stdin is not None
        self._stdin = process.stdin.fileno()
        # gevent's replacements for these modules' functions fail in a finalizer.
        self._posix, self._time = import_module("posix"), _unpatched("time")

    def __del__(self) -> None:
        posix, time, process = self._posix, self._time, self._process
        if not self._sys.is_finalizing() or posix.getpid() != self._parent:
            return
        if process.returncode is not None or process.stdin is None:
            return
        # The helper stays if it still has work, or serves a forked process.
        end_s = time.monotonic() + self._wait_s
        try:
            self._close_links()
            # This closes the pipe without the file object, which gevent may have torn down.
            posix.dup2(posix.open("/dev/null", posix.O_WRONLY), self._stdin)
            while time.monotonic() < end_s and not posix.waitpid(process.pid, posix.WNOHANG)[0]:
                time.sleep(0.005)
            process.poll()
            process.stdin.close()
        except (OSError, RuntimeError, TypeError):  # The helper was reaped, or gevent has ended.
            return


def _unpatched(name: str) -> ModuleType:
    """Return a new copy of a built-in module."""
    spec = BuiltinImporter.find_spec(name)
    assert spec is not None
    module = module_from_spec(spec)
    BuiltinImporter.exec_module(module)
    return module


_reapers: dict[Settings, _Reaper] = {}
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
            _reapers[settings] = _Reaper(_helpers[settings][1])
        return _helpers[settings][0]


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
                # No module of the application may load, nor its sitecustomize.
                [_python(), "-P", "-S", "-c", _PROGRAM, "ddq-celery-helper"],
                env={name: each for name, each in os.environ.items() if name != "PYTHONPATH"},
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
            # Not as arguments, since other users can read those, and the settings may have a token.
            orders = {"listener": listener.fileno(), "settings": dataclasses.asdict(settings)}
        orders["parent"] = os.getpid()
        folders = [*map(str, sys.path)]
        orders |= {"root": _ROOT, "libraries": [*filter(_has_packages, folders)], "path": folders}
        assert process.stdin is not None
        process.stdin.write(json.dumps(orders).encode() + b"\n")
        process.stdin.flush()
    except OSError:
        remove_socket(path)
        raise
    return path, process


def _has_packages(folder: str) -> bool:
    """Return whether a folder has installed packages, unlike the folders of an application."""
    try:
        return any(each.suffix == ".dist-info" for each in Path(folder).iterdir())
    except OSError:
        return False


def _python() -> str:
    """Return the interpreter. Under uWSGI and mod_wsgi, sys.executable is the web server."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    if Path(sys.executable or "").name.lower().startswith("python"):
        return sys.executable
    found = (Path(prefix, "bin", name) for prefix in (sys.prefix, sys.base_prefix))
    return str(next(filter(Path.exists, found), name))
