"""The disk of a simulated host."""

from __future__ import annotations

from dataclasses import dataclass

from chaos.simulation.machine.loop import Process


@dataclass(slots=True)
class Disk:
    """A disk and its faults.

    Attributes:
        has_inodes: a disk without inodes can still append to a file.
        sync_s: the duration of each sync.
        stalled_until_s: until this time, every write and sync hangs.
    """

    is_full: bool = False
    has_inodes: bool = True
    sync_s: float = 0.0
    stalled_until_s: float = 0.0

    @property
    def creates_files(self) -> bool:
        """Return whether a new file can be written."""
        return self.has_inodes and not self.is_full

    def end_s(self, begin_s: float, syncs_count: int) -> float:
        """Return when a write with this many syncs ends."""
        return max(begin_s, self.stalled_until_s) + syncs_count * self.sync_s

    def write(self, process: Process, syncs_count: int) -> None:
        """Block a process for a write with this many syncs."""
        process.hold(self.end_s(max(process.loop.now_s, process.held_until_s), syncs_count))

    def replace_file(self, process: Process) -> bool:
        """Block a process while it syncs a new file and its folder; return whether that worked."""
        if self.creates_files:
            self.write(process, 2)
        return self.creates_files
