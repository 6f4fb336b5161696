"""How values are shown: bounded, and with nothing invisible in them."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from ddq.client import Receipt, ShardStats, TaskCounts, TopicStats
from ddq.ops.console import series as series_module
from ddq.ops.console.presentation import (
    PAYLOAD_SHOWN_MAX_BYTES,
    chart_data,
    payload,
    shortened,
    size,
    span,
    spark,
    visible,
)
from ddq.ops.console.series import Sample, Series, rates
from ddq.ops.diagnosis.late_causes import lateness

DEEP = b"[" * 400 + b"1," * 3_000 + b"1" + b"]" * 400
"""With a line for each value it would have 2.5 MB."""
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("data", "form", "text"),
    [
        (b"hello\n\tAda", "text", "hello\n\tAda"),
        (b'{"b":[1,"\xc3\xa4"]}', "JSON", '{\n  "b": [\n    1,\n    "ä"\n  ]\n}'),
        (b"[19.90,1e400,-0,1E-8]", "JSON", "[\n  19.90,\n  1e400,\n  -0,\n  1E-8\n]"),
        (b'{"a":[], "a" :{}}', "JSON", '{\n  "a": [],\n  "a": {}\n}'),
        (rb'["\u00e4\/ ,\"[\\"]', "JSON", "[\n  " + r'"\u00e4\/ ,\"[\\"' + "\n]"),
        (b"{no json", "text", "{no json"),
        (b"[" * 8_000, "text", "[" * 8_000),
        (DEEP, "JSON", DEEP.decode()),
        (b"a\x00\x1b[2J\xe2\x80\xae", "text", "a\\u{0}\\u{1b}[2J\\u{202e}"),
        (b"\xff\x00A", "binary", "000000  ff 00 41" + " " * 41 + "..A"),
    ],
)
def test_a_payload_is_shown_as_what_it_is(data: bytes, form: str, text: str) -> None:
    shown = payload(data)
    assert (shown.form, shown.text) == (form, text)
    assert shown.shown_bytes == shown.size_bytes == len(data)


@pytest.mark.parametrize("before", range(4))
def test_the_beginning_of_a_large_payload_is_shown(before: int) -> None:
    """The cut may go through a character."""
    text = "x" * before + "€" * 10_000
    shown = payload(text.encode())
    assert shown.form == "text"
    assert text.startswith(shown.text)
    assert PAYLOAD_SHOWN_MAX_BYTES - 3 < shown.shown_bytes <= PAYLOAD_SHOWN_MAX_BYTES
    assert shown.size_bytes == before + 30_000
    binary = payload(b"\xff" * 1_048_576)
    assert (binary.form, binary.shown_bytes, len(binary.text.splitlines())) == ("binary", 1_024, 64)


def test_texts_are_bounded_and_have_nothing_invisible() -> None:
    assert visible("a\u200bb\nc") == "a\\u{200b}b\\u{a}c"
    assert shortened("x" * 100, 10) == "x" * 10 + "…"
    assert [size(value) for value in (0, 1_023, 1_536, 1_048_576)] == [
        "0 B", "1,023 B", "1.5 KiB", "1.0 MiB",
    ]  # fmt: skip
    assert span(timedelta(seconds=12.345)) == "12s"


def stats(ready: int = 0, **shard: object) -> TopicStats:
    """A topic of one shard."""
    counts = TaskCounts(ready, 0, ready, 0, 0, 0, 0, 0, 0)
    values = {"next_due_time": None, "next_lease_expire_time": None, "oldest_ready_age": None}
    receipt = Receipt(None, 0, b"", NOW)
    made = ShardStats(0, counts, 0, 0, leader_epoch=0, receipt=receipt, **(values | shard))  # type: ignore[arg-type]
    return TopicStats(counts, (made,))


def test_lateness_counts_what_waits_for_a_scheduler_and_for_a_worker() -> None:
    second = timedelta(seconds=1)
    assert lateness(stats()) == timedelta()
    assert lateness(stats(next_due_time=NOW + second)) == timedelta()
    assert lateness(stats(next_due_time=NOW - second)) == second
    assert lateness(stats(next_due_time=NOW - second, oldest_ready_age=2 * second)) == 2 * second


def test_samples_are_a_step_apart_and_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 0.0
    monkeypatch.setattr(time, "time", lambda: now_s)
    series = Series()
    for second in range(7_200):
        now_s = float(second)
        series.add("a", stats(second))
    samples = series.of("a")
    assert samples[-1].ready == 7_199, "the latest is there, however near to the one before"
    assert samples[0].at_s >= 7_199 - series_module.SPAN_S
    assert len(samples) <= series_module.SPAN_S / series_module.STEP_S
    gaps = [later.at_s - earlier.at_s for earlier, later in pairwise(samples)]
    assert set(gaps[:-1]) == {series_module.STEP_S}
    assert len(json.loads(chart_data(samples))) == 9
    assert spark(samples).count(",") == len(samples)
    assert spark(samples[:1]) == ""
    for index in range(series_module.TOPICS_MAX_COUNT):
        series.add(f"t{index}", stats())
    assert series.of("a") == []


def test_rates_have_no_peak_from_a_close_sample_or_a_reset():
    totals = {0: 0, 10: 50, 20: 0, 30: 100, 30.01: 101}
    samples = [Sample(at_s, 0, 0, 0, 0, 0, (0, total, 0)) for at_s, total in totals.items()]
    assert rates(samples, 1) == [None, 5, None, 10, pytest.approx(10.09)]
    assert rates(samples, 0) == [None, 0, 0, 0, 0]
