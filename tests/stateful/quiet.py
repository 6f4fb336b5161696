"""A simulation without faults in which commands take no time: what is late was slept through (G6).

There is no sweep in here: a scheduler that neither its own knowledge nor a hint wakes sleeps on.
"""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

from chaos.simulation.setup import Setup
from ddq.scheduler import Scheduler
from tests.stateful.deployment import deployed, is_hint

LATE_MAX_MS = 3
"""A scheduler wakes a millisecond behind the moment; the rest is rounding."""
SCRIPTS_MAX_COUNT = 2_000
_SETUP = Setup(hosts_count=1, has_terms=False, delays_s=(1e-6, 1e-5))
"""The seed orders the messages. A hint may arrive before the reply to the command that gave it."""


@contextmanager
def quiet(engine, seed=0, *, hints=True, **options):
    """Yield a Deployment without sweeps, whose schedulers have not started; see ``deployed``."""
    with (
        mock.patch.object(Scheduler, "_sweep_s", property(lambda _: 1e6)),
        mock.patch.object(Scheduler, "_topics_interval_s", property(lambda _: 1e6)),
        deployed(engine, _SETUP, seed, **options) as it,
    ):

        def intercept(_, message):
            assert it.sent.total() < SCRIPTS_MAX_COUNT, "G6 bounded lateness: a process spins"
            return not hints and is_hint(message)

        it.network.interceptors.append(intercept)
        yield it


def run_until_sent(it, process, script):
    """Run until the process has sent the script once more. The script has not arrived yet."""
    before = it.sent[process, script]
    it.loop.run(it.loop.now_s + 10, is_done=lambda: it.sent[process, script] > before)
    assert it.sent[process, script] > before


def promotions(it):
    return [entry for entry in it.journal().entries if entry.op == "promote"]


def lateness_ms(it):
    """Return how late each task was promoted, by its id."""
    return {entry.id: entry.at_ms - entry.due_ms for entry in promotions(it)}
