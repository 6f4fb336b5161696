"""What a data node has on disk, damaged."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from chaos.clusters import ClusterError
from chaos.clusters.process.privileges import Capability, why_denied

FILLER = "filler"
_COMMAND = re.compile(rb"^\*\d+\r$", re.MULTILINE)


def why_not_small() -> str | None:
    """Why no disk can be run full here, and what would help; None if one can."""
    if shutil.which("mount") is None:
        return "mount is not installed; install the package mount"
    why = why_denied(Capability.SYS_ADMIN)
    return why and f"mounting a small disk {why}"


def empty(folder: Path) -> None:
    """Removes every file of data; configurations stay."""
    shutil.rmtree(folder / "appendonlydir", ignore_errors=True)
    for dump in folder.glob("*.rdb"):
        dump.unlink()


def copy(source: Path, target: Path) -> None:
    """Replace the append-only files in one folder with those of another."""
    empty(target)
    shutil.copytree(source / "appendonlydir", target / "appendonlydir")


def mirror(source: Path, target: Path) -> None:
    """Replace all files in one folder, which may be a mount point, with those of another."""
    target.mkdir(exist_ok=True)
    for path in target.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    shutil.copytree(source, target, dirs_exist_ok=True, copy_function=_copy_file)


def _copy_file(source: str, target: str) -> None:
    """Skip a socket, and a file that a child of the paused server has just renamed."""
    with contextlib.suppress(FileNotFoundError):
        if Path(source).is_file():
            shutil.copy2(source, target)


def truncate_tail(folder: Path, tail_bytes: int) -> int:
    """Cuts so many bytes off the append-only file, as a power loss does; returns how many went."""
    part = _newest_part(folder)
    size = part.stat().st_size
    gone = min(size, tail_bytes)
    os.truncate(part, size - gone)
    return gone


def spoil_middle(folder: Path, middle_bytes: int) -> int:
    """Writes zeros over the middle of the append-only file; returns over how many bytes.

    They begin where a command does: the file has no checksum, so within a large value the server
    would load them as data.
    """
    part = _newest_part(folder)
    size = part.stat().st_size
    spoilt = max(1, min(size // 2, middle_bytes))
    with part.open("r+b") as file:
        commands = _COMMAND.finditer(file.read(max(0, size - spoilt) // 2))
        file.seek(max((command.start() for command in commands), default=0))
        file.write(bytes(spoilt))
    return spoilt


def _newest_part(folder: Path) -> Path:
    """Where the writes go; a resync begins a new part."""
    parts = sorted((folder / "appendonlydir").glob("*.incr.aof"), key=_part_number)
    if not parts:
        raise ClusterError(f"{folder} has no append-only file to damage")
    return parts[-1]


def mount_small(folder: Path, size_bytes: int) -> None:
    """Puts a file system of this size, in memory, at a folder."""
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "ddq-chaos", str(folder)],
        check=True,
    )


def unmount(folder: Path) -> None:
    """Takes it away again, also while a process has a file in it open."""
    subprocess.run(["umount", "--lazy", str(folder)], check=True)


def fill(folder: Path) -> None:
    """Writes until there is no room for another byte."""
    chunk = bytes(65_536)
    with contextlib.suppress(OSError), (folder / FILLER).open("ab", buffering=0) as filler:
        # Reserving is quicker than writing, but fails as a whole if the node takes room meanwhile.
        with contextlib.suppress(OSError):
            os.posix_fallocate(filler.fileno(), 0, free_bytes(folder) * 49 // 50)
        while True:
            filler.write(chunk)


def free(folder: Path) -> None:
    """Gives back what ``fill`` took."""
    (folder / FILLER).unlink(missing_ok=True)


def free_bytes(folder: Path) -> int:
    """How much more a file system takes."""
    return shutil.disk_usage(folder).free


def _part_number(path: Path) -> int:
    return int(path.name.split(".")[-3])
