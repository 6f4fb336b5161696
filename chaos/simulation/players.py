"""Plays consecutive seeds on several cores, and returns their outcomes in the seeds' order."""

from __future__ import annotations

import gc
import itertools
import multiprocessing
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection, wait
from typing import cast

from chaos.simulation.outcome import Outcome
from chaos.simulation.store.engine import Engine, started_engine

Play = Callable[[Engine, int], Outcome]


@contextmanager
def outcomes_of(play: Play, seeds: Iterator[int], count: int) -> Iterator[Iterator[Outcome]]:
    """Start this many processes, and yield the outcomes of the seeds that they play."""
    # A forked process keeps a seeded mutation, and needs no time for imports.
    context = multiprocessing.get_context("fork")
    with ExitStack() as stack:
        pipes: list[Connection] = []
        for engine in [stack.enter_context(started_engine()) for _ in range(count)]:
            ours, theirs = context.Pipe()
            pipes.append(stack.enter_context(ours))
            player = context.Process(target=_serve, args=(play, engine, theirs, pipes), daemon=True)
            player.start()
            theirs.close()
            stack.callback(player.join)
            stack.callback(player.kill)
        yield _collect(seeds, pipes)


def _serve(play: Play, engine: Engine, pipe: Connection, inherited: list[Connection]) -> None:
    # The pipe must close when the parent is killed.
    for each in inherited:
        each.close()
    # Each collection after a plan would otherwise visit all imported modules.
    gc.freeze()
    with suppress(EOFError, BrokenPipeError, KeyboardInterrupt):
        while True:
            seed = pipe.recv()
            try:
                outcome: Outcome | OSError = play(engine, seed)
            except OSError as error:
                outcome = error
            pipe.send(outcome)


def _collect(seeds: Iterator[int], pipes: list[Connection]) -> Iterator[Outcome]:
    to_deal, to_yield = itertools.tee(seeds)
    done: dict[int, Outcome] = {}
    for pipe, seed in zip(pipes, to_deal, strict=False):
        pipe.send(seed)
    for seed in to_yield:
        while seed not in done:
            for pipe in cast("list[Connection]", wait(pipes)):
                try:
                    outcome = pipe.recv()
                except EOFError:
                    raise ChildProcessError("a process that plays seeds has died") from None
                if isinstance(outcome, OSError):
                    raise outcome
                done[outcome.seed] = outcome
                for later in itertools.islice(to_deal, 1):
                    pipe.send(later)
        yield done.pop(seed)
