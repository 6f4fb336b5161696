"""Plays the rounds of a storm until the run has its recoveries, faults and failovers."""

from __future__ import annotations

import time
from dataclasses import replace

from chaos.checker.excuses.rounds import REPAIRED
from chaos.checker.gates import DEPOSED, RECOVERIES, STRANDED
from chaos.faults import Mode
from chaos.faults.nemesis import Schedule
from chaos.faults.slow_copies import COPY_MS, SlowCopies
from chaos.faults.stranding import STRAND
from chaos.plan.features import SLOW_COPIES
from chaos.plan.scenarios.catalogue import STORM
from chaos.plan.scenarios.storm import TRIES_COUNT
from chaos.runner.rounds import SLOW_ROUNDS_COUNT, Rounds
from chaos.runner.sentinel_rest import restart_disconnected, until_elections_end
from chaos.runner.session import RecordedSession

LONGEST = 240
"""The time after which a storm ends even without its counts, in multiples of down-after."""
_DOWN_AFTER_MIN_MS = 2_000
"""A shorter down-after does not make the rounds shorter."""


async def play_storm(session: RecordedSession, schedule: Schedule) -> None:
    """Play as much of the schedule as the run needs, and save that part for a replay.

    Raises:
        ClusterError: a fault could not be healed, or an election did not end.
    """
    if SLOW_COPIES in session.plan.variant:
        session.console.print(
            f"slow copies: a full copy takes {COPY_MS / 1_000:g} s "
            f"in the first {SLOW_ROUNDS_COUNT} rounds",
            highlight=False,
        )
        slow_copies = SlowCopies(session.sentinel)
        async with slow_copies.running():
            played = await _play_rounds(session, schedule, slow_copies)
    else:
        played = await _play_rounds(session, schedule)
    session.played.pop()
    # A schedule without a seed is played to its end.
    session.begin_schedule(replace(played, seed=None))
    await restart_disconnected(session)
    # A Sentinel in TILT resumes its election up to 30 s later, which would disturb the calm phase.
    await until_elections_end(session.sentinel)
    session.enter(REPAIRED)


async def _play_rounds(
    session: RecordedSession, schedule: Schedule, slow_copies: SlowCopies | None = None
) -> Schedule:
    plan, began_s, rounds = session.plan, time.monotonic(), Rounds(session, slow_copies)
    copies_ms = 2 * COPY_MS * SLOW_ROUNDS_COUNT if slow_copies else 0
    longest_s = (LONGEST * max(plan.down_after_ms, _DOWN_AFTER_MIN_MS) + copies_ms) / 1_000
    if plan.effective_mode is Mode.ALL:
        # Each failover then stops writes until the Sentinels have demoted the old master.
        longest_s *= 2
    played = owed = schedule.only(lambda _: False)
    for number in sorted({step.round for step in schedule.steps}):
        dealt = _round(owed, schedule, number)
        tried = await rounds.play(dealt)
        played = played.then(tried)
        if session.has_lost_writes or session.has_stalled:
            return played
        if schedule.seed is None:
            continue
        missed = _missed(dealt, tried, rounds)
        owed = missed.only(lambda step: step.tries > 0)
        for step in missed.only(lambda step: not step.tries).steps:
            session.leave_out(f"{step.kind} {step.target}", "it never had its effect")
        took_s = time.monotonic() - began_s
        is_owing = bool(owed.steps) or rounds.needs_a_round
        is_complete = not is_owing and _has_counts(session, rounds, schedule)
        if took_s >= plan.duration_s and (is_complete or took_s > longest_s):
            break
    if schedule.seed is not None:
        session.problems += [
            f"no round could judge the recovery while {name}" for name in sorted(rounds.unjudged)
        ]
    return played


def _missed(dealt: Schedule, tried: Schedule, rounds: Rounds) -> Schedule:
    """Return the cards without effect and a starved lasting fault, with their remaining tries.

    A fault that waited for its turn keeps its tries.
    """
    missed = dealt.only(
        lambda step: step is rounds.starved or (step.tries > 0 and step not in rounds.verified)
    )
    tracks = (
        tuple(
            replace(step, tries=(step.tries or TRIES_COUNT) - (step in tried.steps))
            for step in track
        )
        for track in missed.tracks
    )
    return replace(missed, tracks=tuple(tracks))


def _round(owed: Schedule, schedule: Schedule, number: int) -> Schedule:
    """Return a round's steps, after the dealt faults that had no effect in the previous round."""
    again = tuple(tuple(replace(step, round=number) for step in track) for track in owed.tracks)
    return replace(owed, tracks=again).then(schedule.only(lambda step: step.round == number))


def _has_counts(session: RecordedSession, rounds: Rounds, schedule: Schedule) -> bool:
    verified = session.faults.verified
    # Without Toxiproxy, more time would not depose a scheduler.
    deposed_count = STORM.gates[DEPOSED] if session.deployment.context.links else 0
    can_strand = any(step.kind == STRAND for step in schedule.steps)
    return (
        rounds.judged_count >= STORM.gates[RECOVERIES]
        and session.failovers_count >= STORM.failovers
        and verified.total() >= STORM.gates["faults verified"]
        and verified["depose"] >= deposed_count
        and verified[STRAND] >= STORM.gates[STRANDED] * can_strand
    )
