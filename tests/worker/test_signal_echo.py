"""A launcher that forwards a signal to its child does not end the grace period."""

import asyncio
import signal
from types import SimpleNamespace

import pytest

from ddq.cli.common.signals import stopping
from ddq.worker.signals import also_on_signals


@pytest.mark.parametrize(
    ("second", "after_s", "wanted"),
    [
        (signal.SIGTERM, 0.01, ["stop"]),
        (signal.SIGTERM, 1, ["stop", "now"]),
        (signal.SIGINT, 0, ["stop", "now"]),
    ],
)
def test_only_a_prompt_copy_of_the_first_signal_is_ignored(monkeypatch, second, after_s, wanted):
    clock, calls = SimpleNamespace(monotonic=lambda: 0), []
    monkeypatch.setattr("ddq.base.stop_signals.time", clock)
    with also_on_signals(lambda: calls.append("stop"), lambda: calls.append("now")):
        signal.raise_signal(signal.SIGTERM)
        clock.monotonic = lambda: after_s
        signal.raise_signal(second)
    assert calls == wanted


@pytest.mark.parametrize("ignores_echo", [True, False])
async def test_a_command_chooses_whether_an_echo_interrupts_it(monkeypatch, ignores_echo):
    monkeypatch.setattr("ddq.base.stop_signals.time", SimpleNamespace(monotonic=lambda: 0))
    stopped = asyncio.Event()

    async def is_graceful():
        try:
            with stopping(stopped.set, ignores_echo=ignores_echo):
                signal.raise_signal(signal.SIGTERM)
                signal.raise_signal(signal.SIGTERM)
                await stopped.wait()
        except KeyboardInterrupt:
            return False
        return True

    assert await asyncio.create_task(is_graceful()) == ignores_echo
