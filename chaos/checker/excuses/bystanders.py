"""Finds the processes that a task did not need, so that their CPU waits excuse nothing.

A process counts as needed unless the history shows otherwise.
"""

from __future__ import annotations

from collections.abc import Iterable

from chaos.checker.facts.timeline import MS, Timeline
from chaos.history.callers import SERVERS_COUNT, first_server
from chaos.history.reader import FOREVER_NS, History, Note

LAG_NS = 2_000 * MS
"""The harness polls roles and leaders, so it may record a change this much later."""
_SCHEDULER_TARGETS = frozenset({"scheduler", "scheduler-leader", "scheduler-store", "leader-store"})


class Bystanders:
    """The names of the processes that took no part in a promotion or a delivery."""

    def __init__(self, history: History, timeline: Timeline) -> None:
        self._timeline = timeline
        notes, run = history.notes, history.run
        self._schedulers = {n.process for n in notes if n.process.startswith("scheduler")}
        levels = {run.durability, *(t.durability or run.durability for t in run.topics.values())}
        self._needs_replicas = levels != {"fast"}
        self._may_move_ns = min(
            (note.time_ns for note in notes if _may_move_clients(note)), default=FOREVER_NS
        )

    def of_promotion(self, begin_ns: int, end_ns: int) -> set[str]:
        """Return the standby schedulers and the replicas, for which no scheduler waits."""
        return self._standbys(begin_ns, end_ns) | self._replicas(begin_ns, end_ns)

    def of_delivery(self, begin_ns: int, end_ns: int, workers: Iterable[str] = ()) -> set[str]:
        """Return the standbys, the replicas at FAST, and the servers that ``workers`` did not use.

        After a fault that hits more than the schedulers, a client may have moved to any server.
        """
        found = self._standbys(begin_ns, end_ns)
        if not self._needs_replicas:
            found |= self._replicas(begin_ns, end_ns)
        used = set(map(first_server, workers))
        if used and all(used) and end_ns < self._may_move_ns:
            found |= {f"api{n + 1}" for n in range(SERVERS_COUNT)} - used
        return found

    def _standbys(self, begin_ns: int, end_ns: int) -> set[str]:
        leaders = {
            span.process
            for span in self._timeline.leaders
            if span.begin_ns - LAG_NS <= end_ns and begin_ns <= span.end_ns + LAG_NS
        }
        return self._schedulers - leaders if leaders else set()

    def _replicas(self, begin_ns: int, end_ns: int) -> set[str]:
        roles = [
            span
            for span in self._timeline.roles
            if span.begin_ns - LAG_NS <= end_ns and begin_ns <= span.end_ns
        ]
        others = {span.process for span in roles if span.state != "replica"}
        return {span.process for span in roles} - others


def _may_move_clients(note: Note) -> bool:
    if note.op == "stop":
        return not note.process.startswith("scheduler")
    return note.op == "fault" and note.value.target not in _SCHEDULER_TARGETS
