"""Decides from a seed which fault comes when, and injects it.

A schedule is tracks that run beside each other, each of steps that follow one another. It is
written down before it is played, and what was written plays again.
"""

from __future__ import annotations

import asyncio
import json
import math
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from chaos.clusters import Ability, ClusterError, NodeKind, NotAvailableError, StoreNode
from chaos.clusters.resp import ReplyError
from chaos.eventually import eventually
from chaos.faults.catalogue import KINDS, kind
from chaos.faults.events import Event, replicates, sleep_until
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Kind, Mode, Value
from chaos.faults.targets import nodes, picked

SETTLE_TIMEOUT_S = 90.0
_BEGIN_MIN_MS = 1_500
"""No step begins if its round has less time left."""
_INJECT_MIN_MS, _VERIFY_MIN_MS = 3_000, 1_000
"""An injection and a verification get this time even if their round ends sooner."""
_FORMAT = 1
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Step:
    """One fault of a schedule.

    Attributes:
        kind, target, strength: see the catalogue.
        wait_ms: after the step before it.
        hold_ms: between inject and heal.
        settle: wait until the store is in sync again before the track continues. Without, the next
            fault comes while the last one is still being repaired.
        stays: the fault is left in place after its hold, until the calm phase or its round ends.
        on, until: an event that ends the wait or the hold early; see chaos/faults/events.py.
        pick: selects one of the target's nodes, processes or links. None means the first node or
            process once the store has a master, and the links of all processes.
        limit_ms: if not 0, the fault is given up when its injection or verification takes longer.
        rejoin: the fault lasts until the data nodes that it restarted have synchronized. Until
            then they may lack data, so a fault of another host would be a second failure.
        round: the round of a storm to which the step belongs, from 1; otherwise 0.
        tries: in how many rounds a storm tries the fault until it has its effect; 0 if the run
            can do without the fault.
    """

    kind: str
    target: str
    strength: Mapping[str, Value] = field(default_factory=dict)
    wait_ms: int = 0
    hold_ms: int = 0
    settle: bool = True
    stays: bool = False
    on: str = ""
    until: str = ""
    pick: int | None = None
    limit_ms: int = 0
    rejoin: bool = False
    round: int = 0
    tries: int = 0


@dataclass(frozen=True, slots=True)
class Schedule:
    """Which faults come when.

    Attributes:
        seed: what it was drawn from; None if it was written by hand, or is the played part of a
            storm.
        down_after_ms: Sentinel's, which the times are relative to.
    """

    tracks: tuple[tuple[Step, ...], ...]
    down_after_ms: int
    seed: int | None = None

    @property
    def steps(self) -> list[Step]:
        """Return every step, track by track."""
        return [step for track in self.tracks for step in track]

    def beside(self, other: Schedule) -> Schedule:
        """Both at once."""
        return replace(self, tracks=(*self.tracks, *other.tracks))

    def then(self, other: Schedule) -> Schedule:
        """Continue each track with the same track of another schedule."""
        pairs = zip(self.tracks, other.tracks, strict=True)
        return replace(self, tracks=tuple(ours + theirs for ours, theirs in pairs))

    def only(self, keeps: Callable[[Step], bool]) -> Schedule:
        """Return the same tracks, with only the steps that meet a condition."""
        return replace(self, tracks=tuple(tuple(filter(keeps, track)) for track in self.tracks))

    def without(self, track: int, step: int) -> Schedule:
        """One step fewer, to cut a failing schedule down."""
        steps = self.tracks[track]
        fewer = (*steps[:step], *steps[step + 1 :])
        return replace(self, tracks=(*self.tracks[:track], fewer, *self.tracks[track + 1 :]))

    def to_json(self) -> str:
        """What schedule.json holds."""
        return json.dumps({"format": _FORMAT, **asdict(self)}, indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Schedule:
        """Reads what ``to_json`` wrote.

        Raises:
            ValueError: it is not a schedule; the message says what is wrong.
        """
        try:
            document: dict[str, Any] = json.loads(text)
            if document.pop("format") != _FORMAT:
                raise ValueError(f"its format is not {_FORMAT}")
            tracks = tuple(tuple(Step(**s) for s in steps) for steps in document.pop("tracks"))
            for step in (step for steps in tracks for step in steps):
                if step.target not in kind(step.kind).targets:
                    raise ValueError(f"{step.kind} cannot hit {step.target}")
                if unknown := {step.on, step.until} - {"", *Event}:
                    raise ValueError(f"{unknown.pop()!r} is no event; there are {', '.join(Event)}")
            return cls(tracks=tracks, **document)
        except (AttributeError, KeyError, NotAvailableError, TypeError, ValueError) as error:
            raise ValueError(f"not a schedule: {error}") from None


def draw(
    seed: int,
    *,
    duration_ms: int,
    down_after_ms: int,
    mode: Mode | None = None,
    kinds: Sequence[Kind] = KINDS,
    possible: Callable[[Kind, str], bool] = lambda _kind, _target: True,
    tracks_count: int = 1,
) -> Schedule:
    """Draws a schedule; equal arguments give an equal one.

    Args:
        duration_ms: about how long it is to last, without the time that the store takes to settle.
        mode: only what this durability promises to bear; None for everything.
        possible: what can be had here, as ``Kind.unavailable`` says.
        tracks_count: how many faults may be there at a time.

    Raises:
        ValueError: nothing is left to choose from.
    """
    chosen = [
        (each, target)
        for each in kinds
        for target, modes in each.targets.items()
        if (mode is None or mode in modes) and possible(each, target)
    ]
    if not chosen:
        raise ValueError("no fault is possible here that this mode promises to bear")
    rng = random.Random(seed)
    tracks = tuple(
        _draw_track(rng, chosen, duration_ms=duration_ms, down_after_ms=down_after_ms)
        for _ in range(tracks_count)
    )
    return Schedule(tracks, down_after_ms, seed)


def _draw_track(
    rng: random.Random,
    chosen: Sequence[tuple[Kind, str]],
    *,
    duration_ms: int,
    down_after_ms: int,
) -> tuple[Step, ...]:
    steps: list[Step] = []
    elapsed_ms = 0
    # Every kind comes before any comes again: a short run then has as many of them as it can.
    deck: list[tuple[Kind, str]] = []
    while True:
        if not deck:
            deck = list(chosen)
            rng.shuffle(deck)
        each, target = deck.pop()
        low, high = each.hold
        step = Step(
            each.name,
            target,
            {name: rng.choice(values) for name, values in each.strengths.items()},
            wait_ms=round(rng.uniform(0.5, 2.0) * down_after_ms),
            hold_ms=max(each.hold_min_ms, round(rng.uniform(low, high) * down_after_ms)),
            # Now and then the next fault comes before the store has recovered from the last one.
            settle=rng.random() < 0.75,
        )
        elapsed_ms += step.wait_ms + step.hold_ms
        if steps and elapsed_ms > duration_ms:
            return (*steps[:-1], replace(steps[-1], settle=True))
        steps.append(step)


class FaultPhase(StrEnum):
    """The outcome of a step."""

    BEGUN = "begun"
    INJECTED = "injected"
    VERIFIED = "verified"
    HEALED = "healed"
    STAYS = "stays"
    SETTLED = "settled"
    NOT_AVAILABLE = "not-available"
    DID_NOT_HAPPEN = "did-not-happen"


@dataclass(frozen=True, slots=True)
class FaultEvent:
    """One moment of a step, for the history.

    Attributes:
        number: of the step, the same for all its events: ``track.step``.
    """

    number: str
    phase: FaultPhase
    step: Step
    evidence: Evidence = field(default_factory=dict)


async def play(
    schedule: Schedule,
    context: FaultContext,
    tell: Callable[[FaultEvent], None],
    staying: AsyncExitStack | None = None,
    is_over: Callable[[], bool] = lambda: False,
    *,
    length_ms: float = math.inf,
) -> Schedule:
    """Play a schedule, and return the part that was played. Heal every fault, even on an error.

    Faults that cannot be had here, and those that did not happen, are reported and skipped.

    Args:
        staying: if given, a step that stays is healed only when this stack is closed.
        is_over: no further step begins once this returns True.
        length_ms: after this time all faults are healed, whatever state the store is in.
    """
    now_s = asyncio.get_running_loop().time
    end_s = now_s() + length_ms / 1_000

    def left_ms() -> float:
        return max(0.0, end_s - now_s()) * 1_000

    async def play_track(number: int, steps: tuple[Step, ...]) -> tuple[Step, ...]:
        for position, step in enumerate(steps):
            if is_over():
                return steps[:position]
            is_on_event = await sleep_until(context, step.on, min(step.wait_ms, left_ms()))
            if left_ms() < _BEGIN_MIN_MS:
                return steps[:position]

            def say(phase: FaultPhase, evidence: Evidence, at: int = position) -> None:
                tell(FaultEvent(f"{number}.{at}", phase, steps[at], evidence))

            await _play_step(step, context, say, staying, left_ms, is_on_event=is_on_event)
        return steps

    async def play_tracks() -> Schedule:
        async with asyncio.TaskGroup() as group:
            tracks = [group.create_task(play_track(*each)) for each in enumerate(schedule.tracks)]
        return replace(schedule, tracks=tuple(track.result() for track in tracks))

    # In Python 3.11 a TaskGroup that fails leaves its task marked as cancelled. In 3.11.2, which
    # Debian 12 has, the caller's next time-out would then end the whole run without an error.
    return await asyncio.create_task(play_tracks(), name="chaos nemesis")


async def _play_step(
    step: Step,
    context: FaultContext,
    say: Callable[[FaultPhase, Evidence], None],
    staying: AsyncExitStack | None,
    left_ms: Callable[[], float],
    *,
    is_on_event: bool,
) -> None:
    each = kind(step.kind)
    if why := each.unavailable(context, step.target):
        say(FaultPhase.NOT_AVAILABLE, {"why": why})
        return
    before = await _master(context) if step.settle else ""
    target = step.target
    if step.pick is not None:
        try:
            target = await _within_limit(step, picked(context, target, step.pick), left_ms())
        except DidNotHappenError:
            return
    restarted = await nodes(context.cluster, target) if step.rejoin else []
    fault = each.make(context, target, step.strength)
    # An ordered failover has effects from its order on, and is there only seconds later.
    say(FaultPhase.BEGUN, {"on": step.on} if is_on_event else {})
    async with AsyncExitStack() as healing:
        healing.push_async_callback(fault.heal)
        try:
            # Half a restart or a partition could not be healed, so those get their whole limit.
            time_ms = math.inf if each.needs - {Ability.PAUSE} else max(left_ms(), _INJECT_MIN_MS)
            say(FaultPhase.INJECTED, await _within_limit(step, fault.inject(), time_ms))
            is_ended = await sleep_until(context, step.until, min(step.hold_ms, left_ms()))
            evidence = await _within_limit(step, fault.verify(), max(left_ms(), _VERIFY_MIN_MS))
            say(FaultPhase.VERIFIED, {**evidence, "until": step.until} if is_ended else evidence)
        except NotAvailableError as error:
            say(FaultPhase.NOT_AVAILABLE, {"why": str(error)})
            return
        except (DidNotHappenError, OSError, ReplyError) as error:
            # Another fault may have stopped the target node.
            say(FaultPhase.DID_NOT_HAPPEN, {"why": str(error)})
        else:
            if step.stays and staying is not None:
                staying.push_async_exit(healing.pop_all())
                say(FaultPhase.STAYS, {})
                return
    for node in (node for node in restarted if node.kind is NodeKind.DATA):
        has_rejoined = partial(_is_wait_over, context, node, left_ms)
        problem = f"{node.name} did not rejoin the store"
        await eventually(has_rejoined, SETTLE_TIMEOUT_S, problem, error=ClusterError)
    say(FaultPhase.HEALED, {})
    if step.settle:
        await context.cluster.wait_until_in_sync(SETTLE_TIMEOUT_S)
        after = await context.cluster.wait_for_master(None, SETTLE_TIMEOUT_S)
        say(FaultPhase.SETTLED, {"old_master": before, "new_master": after.name})


async def _is_wait_over(
    context: FaultContext, node: StoreNode, left_ms: Callable[[], float]
) -> bool:
    return not left_ms() or await replicates(context.cluster, node)


async def _within_limit(step: Step, action: Awaitable[_T], left_ms: float) -> _T:
    """Await a part of a fault. A step with a limit may find the store in any state, and give up."""
    if not step.limit_ms:
        return await action
    try:
        return await asyncio.wait_for(action, min(step.limit_ms, left_ms) / 1_000)
    except NotAvailableError:
        raise
    except (ClusterError, TimeoutError) as error:
        raise DidNotHappenError(str(error) or "it timed out") from None


async def _master(context: FaultContext) -> str:
    """Its name; empty while there is none."""
    try:
        return (await context.cluster.master()).name
    except ClusterError:
        return ""
