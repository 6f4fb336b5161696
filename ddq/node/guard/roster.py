"""Follows the store's hosts as they are replaced, so that a retired address gets no password."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from ddq.node.guard.access import Memory
from ddq.node.guard.choice import Choice
from ddq.node.guard.link import split_address
from ddq.store.topology.node import Node
from ddq.store.topology.retirement import Retirements, is_whole

_log = logging.getLogger(__name__)


class Roster:
    """The addresses that an observer queries.

    Args:
        memory: keeps the roster for a restarted guard, whose flags may list retired hosts.

    Attributes:
        sentinels_count: the size of the Sentinels' group, including those that are down.
        members: the data nodes of the last stamp that was read.
    """

    def __init__(self, sentinels: Iterable[str], memory: Memory | None = None) -> None:
        self._known, self._candidates = set(sentinels), set[str]()
        self._retirements, self._memory = Retirements(), memory
        self.sentinels_count = len(self._known)
        self.members = set[str]()
        if memory and (saved := memory.read()):
            self.sentinels_count, *lists = saved
            self._known, self.members, *rest = (set(each) for each in lists)
            self._retirements = Retirements(*rest)

    def save(self) -> None:
        """Write the roster to its memory, if it has any."""
        if self._memory:
            rest = [self._retirements.announced, self._retirements.retired]
            self._memory.write([self.sentinels_count, self._known, self.members, *rest])

    @property
    def sentinels(self) -> set[str]:
        """Return the addresses of the Sentinels to query."""
        return (self._known | self._candidates) - self._retirements.retired

    def hear_sentinels(self, reports: Mapping[str, Choice]) -> list[Choice]:
        """Take in the report from each address, and return one report for each Sentinel."""
        by_id = {report.run_id or at: report for at, report in reports.items()}
        peers = [peer for report in reports.values() for peer in report.peers]
        listed = {peer.address for peer in peers}
        self._known |= reports.keys()
        self._candidates = {p.address for p in peers if p.is_up and p.run_id not in by_id}
        is_complete = is_whole(len(by_id), [len(each.peers) + 1 for each in by_id.values()])
        self.sentinels_count = len(by_id) if is_complete else max(self.sentinels_count, len(by_id))
        if is_complete and listed == reports.keys():
            # No address is translated, so a silent IP address was retired before this start.
            self._retirements.announced |= {a for a in self._known if Node(*split_address(a)).is_ip}
        before = self.sentinels
        self._retirements.update(listed, set(reports), is_complete=is_complete)
        self._report(before - self.sentinels)
        return list(by_id.values())

    def _report(self, retired: set[str]) -> None:
        # Only a guard has a memory. A command shows the silent address in its own output.
        for address in sorted(retired) if self._memory else ():
            _log.info(
                "the guard stops contacting %(address)s until the store lists it again; if that "
                "host is gone for good, remove it from --sentinels",
                {"address": address},
            )
