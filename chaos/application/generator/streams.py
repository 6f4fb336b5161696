"""Draws the traffic of each topic at its pace, and the concurrent requests of operators."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator

from chaos.application.generator.design import BURST, OPERATIONS, PACES, Design, TopicDesign
from chaos.application.generator.stories import Stories
from chaos.application.traffic import Step, Story, Stream
from ddq.client import TopicSettings

STORIES_AT_ONCE = 6
"""The limit on a topic's stories in flight. During an outage, further stories wait."""
SIGTERM_EVERY_S = (4.0, 8.0)
OVERFLOW = 30
"""The size of a burst that exceeds a Worker's slots, so that some tasks are prefetched."""


def streams(design: Design) -> list[Stream]:
    """Return the endless traffic of an application, apart from the bursts of its main topic."""
    found = [stream for topic in design.topics for stream in _of_topic(design, topic)]
    if "long-handlers" in design.features:
        main, busy = (Stories(design, topic, f"long-{topic.name}") for topic in design.topics[:2])
        turns = itertools.cycle([main] if busy.settings.max_run else [main, busy])
        found.append(_paced(main, lambda: next(turns).long(), (0.7, 1.0), STORIES_AT_ONCE))
    if design.prefetch:
        crowd = Stories(design, design.topics[0], "overflow")
        overflows = _paced(crowd, lambda: _burst(crowd, OVERFLOW), (6.0, 9.0), 1)
        found.append(overflows._replace(awaits_handlers=True))
    return found


def sigterms(design: Design) -> Iterator[float]:
    """Yield the seconds before each SIGTERM of a worker."""
    rng = random.Random(f"sigterm/{design.seed}")
    while "sigterm" in design.features:
        yield rng.uniform(*SIGTERM_EVERY_S)


def _of_topic(design: Design, topic: TopicDesign) -> Iterator[Stream]:
    stories = Stories(design, topic)
    if topic.role == "limited":
        yield _paced(stories, lambda: _burst(stories), (4.0, 6.0), 1)._replace(awaits_handlers=True)
    elif topic.role == "deleted":
        yield _paced(stories, lambda: _short_life(stories), (3.0, 5.0), 1)
    elif topic.role not in {"main", "idle"} and (
        topic.role != "functions" or "functions" in design.features
    ):
        yield _paced(stories, stories.any, PACES[topic.pace], STORIES_AT_ONCE)
    if topic.role == "operated":
        operator = Stories(design, topic, "operator")
        turns = itertools.cycle(each for each in OPERATIONS if each in design.features)
        yield _paced(operator, lambda: _operation(operator, next(turns)), (1.0, 2.0), 1)


def _paced(
    stories: Stories, draw: Callable[[], Story], gap_s: tuple[float, float], at_once: int
) -> Stream:
    return Stream(((draw(), stories.rng.uniform(*gap_s)) for _ in itertools.count()), at_once)


def _burst(stories: Stories, count: int = BURST) -> Story:
    return [Step([stories.enqueue(300, sleep_ms=150) for _ in range(count)])]


def _short_life(stories: Stories) -> Story:
    """Return a story that creates the topic and deletes it while it holds tasks.

    The tasks are finished, running and scheduled at the deletion. The next story recreates the
    topic.
    """
    topic = stories.topic
    create = stories.call("create_topic", shards=topic.shards, settings=topic.settings)
    timings_ms = ((0, 0), (0, 0), (500, 1_000), (950, 0), (1_500, 0), (2_500, 0))
    return [
        # Otherwise an enqueue would create the topic with the default durability, which may lose
        # data in this run.
        Step([create], need="required"),
        Step([stories.enqueue(delay_ms, sleep_ms=sleep_ms) for delay_ms, sleep_ms in timings_ms]),
        Step([stories.call("delete_topic")], 1.0, "always"),
    ]


def _operation(operator: Stories, name: str) -> Story:
    call = operator.call
    match name:
        case "purge":
            return [Step([call("purge")])]
        case "redrive":
            return [Step([call("redrive")])]
        case "delete-dead":
            return [Step([call("delete_all_dead")])]
        case "pause":
            return [Step([call("pause")]), Step([call("resume")], 0.8, "always")]
        case "update":
            # The scripts take another code path with a journal, so tasks in flight exercise both.
            settings = TopicSettings(journal=operator.rng.random() < 0.5)
            return [Step([call("update_topic", settings=settings)])]
        case _:
            task = operator.enqueue(500)
            return [Step([task]), Step([call("read", task.task)])]
