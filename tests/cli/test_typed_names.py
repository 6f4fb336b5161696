"""Durations are accepted as people type them, and settings as their flags spell them."""

from datetime import timedelta

import pytest

from ddq.base.config_loader import load
from ddq.base.durations import parse_duration
from ddq.cli.app import parser
from ddq.cli.topic_settings import reset_paths
from ddq.config import ConfigurationError, setting_specs
from ddq.v1 import task_pb2, topic_pb2
from tests.cli.test_spellings import options, parsed, shown

SECONDS = {
    "5min": 300,
    "5 MINUTES": 300,
    "1h 30m": 5_400,
    "1H30M": 5_400,
    "1 hour, 30 minutes": 5_400,
    "1 hr and 30 mins": 5_400,
    "2H": 7_200,
    "1w": 604_800,
    " 90 seconds ": 90,
    ".5h": 1_800,
    "250MS": 0.25,
    "30m1h": 5_400,
    "0": 0,
}


def test_durations():
    assert {text: parse_duration(text).total_seconds() for text in SECONDS} == SECONDS


@pytest.mark.parametrize(
    ("texts", "advice"),
    [
        (["1M", "1 M", "1M2d"], "write min for minutes"),
        (["1mo", "2 months", "1Y", "1 year"], "give days"),
        (["1h30", "1,5h", "1 000s", "1:30", "1h -5m", "1h and", "5µs"], "a number with a unit"),
    ],
)
def test_ambiguous_durations_are_rejected(texts, advice):
    for text in texts:
        with pytest.raises(ValueError, match=advice):
            parse_duration(text)


def test_every_flag_for_a_duration_takes_units():
    expected = {"DURATION": timedelta(minutes=90), "MS": 5_400_000}
    found = {(o.metavar, parsed(o, "1H 30min")) for _, o in options() if o.metavar in expected}
    assert found == set(expected.items())


@pytest.mark.parametrize("source", ["flag", "environment", "file"])
def test_each_source_takes_units_and_plain_milliseconds(cli, monkeypatch, tmp_path, source):
    monkeypatch.setenv("HOME", str(tmp_path))
    texts = {"drain_ms": "90 seconds", "store_wait_ms": "5min", "store_timeout_ms": "1_500"}
    assert shown(cli, monkeypatch, source, texts) == [90_000, 300_000, 1_500]


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ('drain-ms = "1M"', "drain_ms .*ambiguous"),
        ('drain_ms = "0.5ms"', "whole number of ms"),
        ("drain-ms = 1\ndrain_ms = 2", "drain_ms is set twice"),
        ("drian-ms = 1", "drian-ms .* did you mean drain_ms"),
    ],
)
def test_a_wrong_line_of_a_file_is_named(tmp_path, lines, problem):
    (file := tmp_path / "ddq.toml").write_text(lines)
    with pytest.raises(ConfigurationError, match=problem):
        load(file=file)


def test_a_file_takes_keys_with_dashes(tmp_path):
    numbers = {n: s.default for n, s in setting_specs().items() if type(s.default) is int}
    file = tmp_path / "ddq.toml"
    file.write_text("\n".join(f"{n.replace('_', '-')} = {value}" for n, value in numbers.items()))
    assert {load(file=file).origins[name].value for name in numbers} == {"file"}


def test_reset_takes_every_flag_and_every_name_of_the_api():
    policy = [f"default_retry_policy.{f.name}" for f in task_pb2.RetryPolicy.DESCRIPTOR.fields]
    paths = [f.name for f in topic_pb2.TopicSettings.DESCRIPTOR.fields] + policy
    assert reset_paths(paths) == paths
    topics = parser().commands["topics"].commands
    flags = {o.opts[0] for o in topics["create"].params} - {o.opts[0] for o in topics["get"].params}
    assert {*reset_paths(flags - {"--shards"}), "default_retry_policy"} == set(paths)


def test_reset_undoes_flags(live, topic):
    def settings(*arguments):
        return live.ok("topics", *arguments, "--json").documents[0]["settings"]

    default = settings("create", topic)
    flags = ("--lease", "5min", "--dead-retention", "1w", "--max-attempts", "3")
    assert settings("update", topic, *flags) != default
    ran = live("topics", "update", topic, "--reset", "attempts")
    assert (ran.status, "max-attempts" in ran.err) == (2, True)
    names = ("--reset", "lease", "--reset", "dead-retention", "--reset", "--max-attempts")
    assert settings("update", topic, *names) == default
