"""What the judge has to say about the history of a number."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from chaos.checker.facts.store_clock import LONG_NS
from chaos.checker.judge import Results, judge
from chaos.history.synthetic import SyntheticHistory, write_run
from tests.chaos.random_histories.generator import HistoryGenerator, generate, overlap
from tests.chaos.random_histories.mutations import MUTATIONS, explanation, mutated

NOT_ASKED = frozenset({"G6"})
"""Nothing is drained in these histories, and no scheduler leads all the time."""
NOT_KNOWN = {True: NOT_ASKED, False: NOT_ASKED | {"G3", "G12", "G14"}}
"""What may be UNKNOWN, with a journal and without one."""


class Outcome(Enum):
    """What became of a history of a mutation."""

    NAMED = "named"
    """INVALID by the promise that the mutation breaks."""
    OTHER = "other"
    """INVALID by other promises."""
    NO_EFFECT = "no effect"
    """The same as without the mutation."""
    HIDDEN = "hidden"
    """VALID, since what went wrong had no reply and no effect: as if the requests were lost."""
    EXPLAINED = "explained"
    """VALID for the reason that ``explanation`` gives."""
    MISSED = "missed"


@dataclass(frozen=True, slots=True)
class Wrong:
    """One history of a mutation."""

    number: int
    mutation: str
    outcome: Outcome


def broken(results: Results) -> set[str]:
    """The promises that are broken, of those that these histories can show."""
    return {p.id for p in results.promises if p.verdict == "INVALID"} - NOT_ASKED


def false_alarm(folder: Path, number: int, **features: bool) -> str:
    """What is wrong with the verdict on the right history of a number; "" if nothing is."""
    history = overlap(generate(number, **features), number)
    for journal in (True, False):
        results = judge(write_run(folder, history, journal=journal)).results
        unknown = {p.id for p in results.promises if p.verdict == "UNKNOWN"} - NOT_KNOWN[journal]
        if unknown and not _shows_clock(history):
            unknown.discard("G14")
        if named := broken(results) | unknown:
            said = [a["summary"] for p in results.promises if p.id in named for a in p.anomalies]
            said += [why for p in results.promises if p.id in unknown for why in p.unknown]
            where = "with" if journal else "without"
            name = (
                f"{number}{''.join(f' with {name}' for name, is_on in features.items() if is_on)}"
            )
            return f"number {name} {where} a journal: {'; '.join(said[:3])}"
    return ""


def _shows_clock(history: SyntheticHistory) -> bool:
    """Whether a write was acknowledged quickly. G14 needs one to compare the clocks."""
    begun_ns = {e["process"]: e["time_ns"] for e in history.events if e["type"] == "invoke"}
    return any(
        "store_ms" in event["reply"] and event["time_ns"] - begun_ns[event["process"]] <= LONG_NS
        for event in history.events
        if event["type"] == "ok" and event["op"] != "get"
    )


def judge_wrong(folder: Path, number: int) -> Wrong:
    """Judges the history of a number under one of the mutations, in turn."""
    kind, step, promise = MUTATIONS[number % len(MUTATIONS)]
    generator = HistoryGenerator(number)
    events = generator.history.events
    effects: list[tuple[int, bool]] = []
    with mutated(kind, step, lambda idle: effects.append((len(events), idle))):
        history = generator.run()
    named = broken(judge(write_run(folder, history)).results)
    if named:
        outcome = Outcome.NAMED if promise in named else Outcome.OTHER
    elif _same(history, generate(number)):
        outcome = Outcome.NO_EFFECT
    else:
        # The next event tells what became of the operation that it happened in.
        lost = all(idle and events[position]["type"] == "info" for position, idle in effects)
        explained = Outcome.EXPLAINED if explanation(step, history) else Outcome.MISSED
        outcome = Outcome.HIDDEN if lost else explained
    return Wrong(number, step.__name__, outcome)


def _same(one: SyntheticHistory, other: SyntheticHistory) -> bool:
    return (one.events, one.journal, one.final()) == (other.events, other.journal, other.final())
