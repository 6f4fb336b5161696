"""An in-memory store in which guards, Sentinels and a writer run by themselves, in virtual time."""

from __future__ import annotations

from tests.node.terms.fake_sentinels import FakeSentinels
from tests.node.terms.fake_store import FakeStore

TICK_S = 0.125


class RunningStore(FakeStore):
    """Measures how long writes pause.

    Args:
        order: see FakeSentinels.
        checks_disks: whether guards report their own disks, unlike the guards of 0.7.0.

    Attributes:
        pause_s: the time since the last confirmed write.
    """

    _sentinels = None

    def __init__(self, order, copy_s=0.5, *, checks_disks=True):
        super().__init__("".join(sorted(order)))
        self.copy_s, self._checks_disks, self.pause_s = copy_s, checks_disks, 0.0
        self._sentinels = self.loop.create_task(FakeSentinels(self, order).run())
        for guard in self.guards.values():
            guard.run()
        self.run_for(1)

    def restart_guard(self, host):
        super().restart_guard(host)
        if self._sentinels:
            self.guards[host].run()

    def stop(self, host):
        super().stop(host)
        self.guards[host].kill()

    def run_for(self, duration_s):
        """Let time pass, and return the longest pause of writes."""
        longest_s = 0.0
        for _ in range(round(duration_s / TICK_S)):
            confirmed_count = len(self.confirmed)
            self.loop.move_to(self.loop.time() + TICK_S)
            for node in self.nodes.values():
                if node.streams and not node.is_blocked:
                    # A master replicates the Sentinels' messages, even after a disk error.
                    node.append()
            self.replicate()
            for host in self.nodes:
                if self._checks_disks and self.loop.time() % 1 < TICK_S:
                    self.check_disk(host)
                self.write(host)
            self.replicate()
            self.pause_s = 0.0 if len(self.confirmed) > confirmed_count else self.pause_s + TICK_S
            longest_s = max(longest_s, self.pause_s)
        assert not self._sentinels.done(), self._sentinels.exception()
        return longest_s

    def resumes(self, limit_s):
        """Run until a write is confirmed, and return whether that happened in time."""
        return any(not self.run_for(TICK_S) for _ in range(round(limit_s / TICK_S)))

    def close(self):
        try:
            for guard in self.guards.values():
                guard.kill()
            self.check()
        finally:
            super().close()
