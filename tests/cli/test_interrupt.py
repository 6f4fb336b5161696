"""A signal stops a backup or a restore with its own status, wherever it arrives."""

import asyncio
import gc
import io
import itertools
import os
import signal
import sys
import weakref
import zipfile

import pytest
import typer

from ddq.cli.common.interrupt import interruptible
from ddq.errors import InvalidArgument

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@pytest.fixture(autouse=True)
def _ctrl_c_works():
    """A shell starts its background jobs with SIGINT ignored."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


def status_of(work):
    handlers = [signal.getsignal(number) for number in (*SIGNALS, signal.SIGALRM)]
    try:
        asyncio.run(interruptible(work))
    except typer.Exit as error:
        return error.exit_code
    finally:
        assert handlers == [signal.getsignal(number) for number in (*SIGNALS, signal.SIGALRM)]
    return 0


async def write_an_archive(steps, signal_at):
    """Sends SIGTERM at the nth call or return, where Python can run a signal's handler."""
    counter = itertools.count()

    def profile(_frame, event, _argument):
        if event in {"call", "c_return"} and next(counter) == signal_at:
            steps.append("signal")
            signal.raise_signal(signal.SIGTERM)

    try:
        sys.setprofile(profile)
        with zipfile.ZipFile(io.BytesIO(), "w") as archive:
            archive.writestr("key", b"dump")
            # Python discards an exception in a callback of a weak reference.
            weakref.WeakSet().add(io.BytesIO())
            weakref.finalize(io.BytesIO(), lambda: None)
        sys.setprofile(None)
        await asyncio.sleep(0.001)
        steps.append("went on")
    finally:
        sys.setprofile(None)
        await asyncio.sleep(0.001)
        steps.append("cleaned up")


def test_a_signal_at_any_point_stops_the_work_and_lets_it_clean_up(monkeypatch):
    ignored, outcomes = [], {}
    monkeypatch.setattr(sys, "unraisablehook", lambda error: ignored.append(error.exc_type))
    for signal_at in itertools.count():
        status = status_of(write_an_archive(steps := [], signal_at))
        if "signal" not in steps:
            break
        outcomes[signal_at] = (status, *steps)
    gc.collect()
    assert (status, len(outcomes) > 50) == (0, True)
    assert set(outcomes.values()) == {(128 + signal.SIGTERM, "signal", "cleaned up")}
    assert not ignored


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("count", [1, 2])
def test_a_signal_just_before_a_stalled_pipe_stops_the_work(number, count):
    steps, (reading, writing) = [], os.pipe()

    async def work():
        try:
            for _ in range(count):
                signal.raise_signal(number)
            os.read(reading, 1)
        finally:
            await asyncio.sleep(0.001)
            steps.append("cleaned up")

    assert (status_of(work()), steps) == (128 + number, ["cleaned up"])
    os.close(reading)
    os.close(writing)


@pytest.mark.parametrize("error", [BrokenPipeError(), InvalidArgument("truncated")])
def test_a_pipe_that_the_same_signal_has_closed_is_no_failure(error):
    async def work():
        signal.raise_signal(signal.SIGINT)
        raise error

    assert status_of(work()) == 128 + signal.SIGINT


def test_a_failed_cleanup_is_reported():
    async def work():
        try:
            signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(60)
        finally:
            raise InvalidArgument("keys are left")

    with pytest.raises(InvalidArgument, match="keys are left"):
        status_of(work())
