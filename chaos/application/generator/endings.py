"""The storm's application, whose attempts end in every way.

Long handlers are always running, so each SIGTERM, kill and long outage stops some of them.
chaos/checker/end_to_end/endings.py counts the endings.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from chaos.application.generator.design import ENDINGS, MAX_RUN_MS, Design, TopicDesign
from chaos.application.generator.stories import Stories
from chaos.application.generator.streams import STORIES_AT_ONCE
from chaos.application.traffic import Step, Story, Stream
from chaos.history.application import Enqueue
from chaos.workloads.actor import ms
from ddq.client import RetryPolicy, TopicSettings

LEASE_MS = 4_000
GRACE_MS = 200
LONG_MS = 6_000
SHORT_GAP_S, LONG_GAP_S = 0.7, 1.5
REVOKE_AFTER_S = 0.5
SERIES_AT_ONCE, SERIES_LIFE_S = 3, (3.0, 40.0)
_LATE_RETRY = msgspec.to_builtins(RetryPolicy(6, ms(3_000), ms(3_000)))
"""An ack counts until the task is leased again, so a wrong ack after an outage takes effect."""
_FUNCTIONS = ("blocking", "coroutine")


def ending_design(seed: int, main: Sequence[TopicDesign]) -> Design:
    """Return the main topics, a topic with a ``max_run``, and a topic of task functions."""
    # With a lease of its own, the topic gets a Worker of its own.
    timed = TopicSettings(max_run=ms(MAX_RUN_MS), default_lease_duration=ms(LEASE_MS))
    topics = [
        *main,
        TopicDesign("timed", "general", settings=timed),
        TopicDesign("functions", "functions"),
    ]
    features = [*ENDINGS, "return-on-stop", "sigterm", "functions"]
    return Design(seed, features, topics, lease_ms=LEASE_MS, grace_ms=GRACE_MS)


def ending_streams(design: Design) -> list[Stream]:
    """Return the traffic of the two topics that ``ending_design`` adds."""
    timed, functions = (Stories(design, topic) for topic in design.topics[-2:])
    return [
        Stream(((story, SHORT_GAP_S) for story in _short(timed, functions)), STORIES_AT_ONCE),
        Stream(((story, LONG_GAP_S) for story in _long(functions)), STORIES_AT_ONCE),
        Stream(((story, LONG_GAP_S) for story in _series(design)), SERIES_AT_ONCE),
    ]


def _short(timed: Stories, functions: Stories) -> Iterator[Story]:
    for function in itertools.cycle(_FUNCTIONS):
        for ending in ENDINGS:
            yield timed.rng.choice((timed, functions)).ending(ending, sleep_ms=0, delay_ms=0)
        yield timed.overrun()
        revoked = _call(functions, function, sleep_ms=LONG_MS, slow_attempts=1)
        yield [Step([revoked]), Step([functions.call("revoke", revoked.task)], REVOKE_AFTER_S)]
        yield timed.overrun()
        yield [Step([_call(functions, function, at_most_once=True, failures=1)])]


def _long(functions: Stories) -> Iterator[Story]:
    for once, function in itertools.cycle(itertools.product((False, True), _FUNCTIONS)):
        request = _call(functions, function, at_most_once=once, sleep_ms=LONG_MS, slow_attempts=1)
        request.options["retry_policy"] = _LATE_RETRY
        yield [Step([request])]


def _series(design: Design) -> Iterator[Story]:
    stories = Stories(design, design.topics[-1], "series")
    while True:
        task, life_s = stories.new_id(), stories.rng.uniform(*SERIES_LIFE_S)
        start, cancel = stories.call("start_series", task), stories.call("cancel", task)
        yield [Step([start], need="always"), Step([cancel], life_s, "always")]


def _call(stories: Stories, function: str, *, at_most_once: bool = False, **orders: Any) -> Enqueue:
    request = stories.enqueue(0, **orders)
    request.at_most_once = at_most_once
    request.options["function"] = f"{function}_once" if at_most_once else function
    return request
