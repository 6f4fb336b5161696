"""Lists the queues that `chaos compare` knows, and installs their drivers under .tools."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from chaos.clusters import ClusterError, NotAvailableError
from chaos.faults.model import Mode

_SOURCES = Path(__file__).parent
_ROOT = _SOURCES.parents[2]
_INSTALL = {
    "go": "apt install golang-go (1.21 or newer; see https://go.dev/dl/)",
    "node": "apt install nodejs (20.15 or newer; see https://nodejs.org/)",
    "npm": "apt install npm",
    "uv": "make clean chaos-compare",
}


@dataclass(frozen=True, slots=True)
class Queue:
    """A system to compare.

    Attributes:
        command: starts its driver, given the role; empty for ddq's Python driver.
        durability: of the ddq server that it needs; None if it uses the store directly.
    """

    name: str
    command: Sequence[str] = ()
    durability: Mode | None = None


def _tool(name: str) -> str:
    found = shutil.which(name, path=Path(sys.executable).parent) or shutil.which(name)
    if found is None:
        raise NotAvailableError(f"{name} is missing; install it with: {_INSTALL[name]}")
    return found


def _run(folder: Path, tool: str, *words: str) -> None:
    command = [_tool(tool), *words]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ClusterError(f"`{shlex.join(command)}` failed in {folder}:\n{done.stderr.strip()}")


def _go(folder: Path) -> list[str]:
    shutil.copy(_SOURCES / "protocol.go", folder)
    _run(folder, "go", "build", "-buildvcs=false", "-o", "driver", ".")
    return [str(folder / "driver")]


def _go_client(folder: Path) -> list[str]:
    """Build the driver as a command of the library's module, in a copy of it."""
    command = folder / "library" / "driver"
    shutil.rmtree(command.parent, ignore_errors=True)
    shutil.copytree(_ROOT / "clients" / "go", command.parent)
    shutil.copytree(_SOURCES / "ddq-go", command)
    return _go(command)


def _typescript_client(folder: Path) -> list[str]:
    """Put the library's package around the driver, which imports it by name."""
    built = shutil.ignore_patterns("node_modules", "dist")
    shutil.rmtree(folder / "src", ignore_errors=True)
    shutil.copytree(_ROOT / "clients" / "typescript", folder, ignore=built, dirs_exist_ok=True)
    command = _node(folder)
    _run(folder, "npm", "run", "build")
    return command


def _node(folder: Path) -> list[str]:
    node = _tool("node")
    _run(folder, "npm", "install", "--ignore-scripts", "--no-audit", "--prefer-offline")
    return [node, str(folder / "driver.mjs")]


def _python(folder: Path) -> list[str]:
    python = str(folder / ".venv" / "bin" / "python")
    _run(folder, "uv", "venv", "--allow-existing", "--python", sys.executable, ".venv")
    _run(folder, "uv", "pip", "install", "--python", python, "-r", "requirements.txt")
    return [python, str(folder / "driver.py")]


def _celery_on_ddq(folder: Path) -> list[str]:
    """Run Celery's driver in this environment, which has this checkout and Celery."""
    return [sys.executable, str(folder / "driver.py")]


SYSTEMS: dict[str, tuple[Callable[[Path], list[str]] | None, Mode | None]] = {
    "asynq": (_go, None),
    "bullmq": (_node, None),
    "bullmq-plain-wait": (_node, None),
    "bullmq-wait": (_node, None),
    "celery": (_python, None),
    "celery-ddq": (_celery_on_ddq, Mode.QUORUM),
    "docket": (_python, None),
    "ddq-fast": (None, Mode.FAST),
    "ddq-quorum": (None, Mode.QUORUM),
    "ddq-go": (_go_client, Mode.QUORUM),
    "ddq-go-prefetch": (_go_client, Mode.QUORUM),
    "ddq-ts": (_typescript_client, Mode.QUORUM),
    "ddq-ts-prefetch": (_typescript_client, Mode.QUORUM),
}
_VARIANTS = {
    "bullmq-plain-wait": ["bullmq", "plain-wait"],
    "bullmq-wait": ["bullmq", "wait"],
    "celery-ddq": ["celery", "ddq"],
    "ddq-go-prefetch": ["ddq-go", "prefetch"],
    "ddq-ts-prefetch": ["ddq-ts", "prefetch"],
}
"""Systems that use the driver of another system: that system, then the driver's arguments."""


def install(system: str) -> Queue:
    """Return a known system, ready to start, or the user's own driver by its command line.

    Raises:
        ClusterError: there is no such system, a tool is missing, or the build failed.
    """
    if system not in SYSTEMS:
        return _own(system)
    build, durability = SYSTEMS[system]
    if build is None:
        return Queue(system, (), durability)
    driver, *arguments = _VARIANTS.get(system, [system])
    folder = _ROOT / ".tools" / "drivers" / driver
    shutil.copytree(_SOURCES / driver, folder, dirs_exist_ok=True)
    return Queue(system, [*build(folder), *arguments], durability)


def _own(command: str) -> Queue:
    try:
        program, *arguments = shlex.split(command)
    except ValueError:
        program, arguments = command, []
    if (found := shutil.which(program)) is None:
        raise ClusterError(
            f"{program!r} is neither a system ({', '.join(SYSTEMS)}) nor an executable driver; "
            "see docs/reference/drivers.md"
        )
    script = next(filter(os.path.isfile, arguments), program)
    return Queue(f"own-{Path(script).stem}", [found, *arguments])
