"""Collects all excused intervals of a run, and answers the queries of checks and reports."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from chaos.checker.excuses.faults import delaying_faults
from chaos.checker.excuses.intervals import (
    Cause,
    ExcusedInterval,
    RunFacts,
    Stage,
    extended_deadline_ns,
    with_cause,
)
from chaos.checker.excuses.pauses import paused_topics
from chaos.checker.excuses.recovery import recovered_spans
from chaos.checker.excuses.rounds import Round, round_excuses
from chaos.checker.excuses.servers import ServerOutages
from chaos.checker.excuses.takeovers import takeovers
from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.excuses.workers import full_workers, waiting_workers
from chaos.checker.excuses.writes import failing_writes
from chaos.checker.facts.spans import Spans
from chaos.checker.facts.timeline import MS
from chaos.history.reader import FOREVER_NS

ALL_CAUSES = frozenset(Cause)
OUTAGES = frozenset({Cause.FAILING_WRITES, Cause.FAULT})
"""The causes that stop excusing lateness once the store has recovered. In the calm phase, the only
such excuse is the takeover from a killed scheduler."""
OUTAGES_AND_PAUSES = OUTAGES | {Cause.PAUSED_TOPIC}

_Key = tuple[Cause, Stage, str | None, int | None]


class Excuses:
    """All excused intervals of a run, indexed by cause, stage, topic and shard.

    The G14 checker adds the intervals of delivery limits later. Finding them
    (chaos/checker/rules/limits.py) needs the ``RunView``, which is incomplete until this object
    exists.

    Attributes:
        rounds: the rounds of a storm, which alone excuse its outages.
        server_outages: the excuses that apply only to the workers of one server.
    """

    def __init__(
        self, run: RunFacts, rounds: Sequence[Round] = (), cpu_waits: ProcessorWaits | None = None
    ) -> None:
        self._end_ns = run.history.end_ns
        self._intervals: dict[_Key, list[ExcusedInterval]] = {}
        self.rounds = list(rounds)
        if self.rounds:
            recovered, outages = Spans([(0, FOREVER_NS)]), round_excuses(run, self.rounds)
        else:
            recovered = recovered_spans(run)
            outages = failing_writes(run, recovered)
            self.add(delaying_faults(run, recovered))
        self.add(outages)
        catch_up_ns = run.bounds.lateness_ms * MS
        late = [(begin_ns, end_ns + catch_up_ns) for begin_ns, end_ns in takeovers(run.history)]
        self.add(with_cause(Cause.FAULT, Stage.PROMOTION, late))
        self.add(paused_topics(run, outages))
        self.server_outages = ServerOutages(run, recovered)
        self._waiting = waiting_workers(
            run, self.server_outages, cpu_waits or ProcessorWaits((), 0)
        )
        self.add(full_workers(self._waiting))

    def add(self, intervals: Iterable[ExcusedInterval]) -> None:
        """Add intervals to the list."""
        for each in intervals:
            key = each.cause, each.stage, each.topic, each.shard
            self._intervals.setdefault(key, []).append(each)

    def select(
        self, stage: Stage, topic: str, shard: int, causes: Iterable[Cause]
    ) -> Iterator[ExcusedInterval]:
        """Yield the intervals that apply to a shard, including those of its topic and the run."""
        for cause in causes:
            for name, number in ((None, None), (topic, None), (topic, shard)):
                yield from self._intervals.get((cause, stage, name, number), ())

    def deadline_ns(
        self, topic: str, shard: int, unexcused_ns: int, causes: Iterable[Cause] = ALL_CAUSES
    ) -> int:
        """Return a promotion's deadline: ``unexcused_ns``, extended by the excused intervals."""
        intervals = self.select(Stage.PROMOTION, topic, shard, causes)
        return extended_deadline_ns(intervals, unexcused_ns)

    def round_end_ns(self, at_ns: int) -> int:
        """Return when the round around this time ends. No excuse of that round applies later."""
        ends_ns = (each.ended_ns for each in self.rounds if each.is_judged)
        return next((end_ns for end_ns in ends_ns if end_ns > at_ns), FOREVER_NS)

    def promotion_excuses(
        self, topic: str, shard: int, causes: Iterable[Cause] = ALL_CAUSES
    ) -> Spans:
        """Return when, within the run, a due task of the shard did not have to be promoted."""
        return Spans(
            (max(0, each.begin_ns), min(each.end_ns, self._end_ns))
            for each in self.select(Stage.PROMOTION, topic, shard, causes)
        )

    def delivery_excuses(
        self, topic: str, shard: int, causes: Iterable[Cause] = ALL_CAUSES
    ) -> Spans:
        """Return when a ready task of the shard did not have to be delivered."""
        intervals = self.select(Stage.DELIVERY, topic, shard, causes)
        return Spans((each.begin_ns, each.end_ns) for each in intervals)

    def workers_waiting(self, topic: str, during: Spans) -> list[str]:
        """Return the workers that waited for a topic's tasks at those times, longest wait first."""
        waited_ns = {
            worker: sum(spans.covered(*each) for each in during.intervals)
            for worker, spans in self._waiting.get(topic, {}).items()
        }
        return sorted(filter(waited_ns.get, waited_ns), key=lambda worker: -waited_ns[worker])

    def share(self, topic: str, shard: int) -> float:
        """Return the share of the run in which late promotions of the shard were excused."""
        end_ns = self._end_ns
        return self.promotion_excuses(topic, shard).covered(0, end_ns) / end_ns if end_ns else 0.0


__all__ = ["ALL_CAUSES", "OUTAGES", "OUTAGES_AND_PAUSES", "Excuses"]
