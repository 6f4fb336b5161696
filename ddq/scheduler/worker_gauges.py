"""The scheduler's Prometheus gauges of workers, under the topic labels of the task gauges."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Mapping

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError
from ddq.scheduler.gauges import TopicGroup
from ddq.store.runtime.open import Store
from ddq.store.sightings import Sighting, Sightings, latest
from ddq.store.worker_directory import WorkerDirectory

log = logging.getLogger(__name__)


class WorkerGauges:
    """Counts the live workers of each topic, and the ready tasks of topics that have none.

    Args:
        groups: the live mapping from each topic to the group that has its label.
    """

    def __init__(self, store: Store, groups: Mapping[str, TopicGroup]) -> None:
        self._store = store
        self._groups = groups
        self._labels: set[str] = set()

    async def run(self) -> None:
        """Update the gauges at the interval of the sweep, until cancelled."""
        directory = WorkerDirectory(self._store.pool.topology)
        try:
            while True:
                try:
                    self._show(await directory.read())
                except DdqError as error:
                    # No value is better than an old one. Other alerts cover the store.
                    self._remove(self._labels)
                    log.debug("could not count the workers: %(error)s", {"error": error})
                await asyncio.sleep(self._store.settings.sweep_interval_ms / MS_PER_SECOND)
        finally:
            await directory.close()

    def _show(self, sightings: Sightings) -> None:
        now_s = time.monotonic()
        by_topic: defaultdict[str, list[Sighting]] = defaultdict(list)
        for sighting in sightings.items:
            for topic in sighting.topics:
                by_topic[topic].append(sighting)
        counts = {
            topic: sum(each.is_live(now_s) for each in latest(found, now_s))
            for topic, found in by_topic.items()
        }
        groups = set(self._groups.values())
        self._remove(self._labels - {group.label for group in groups})
        metrics = self._store.metrics
        for group in groups:
            workers = sum(counts.get(topic, 0) for topic in {each.topic for each in group.shards})
            unattended = sum(
                shard.counts.get("ready", 0)
                for shard in group.shards.values()
                if not (counts.get(shard.id.topic) or shard.paused or sightings.truncated)
            )
            metrics.topic_workers.labels(group.label).set(workers)
            metrics.topic_unattended.labels(group.label).set(unattended)
            self._labels.add(group.label)

    def _remove(self, labels: set[str]) -> None:
        for label in labels:
            self._store.metrics.topic_workers.remove(label)
            self._store.metrics.topic_unattended.remove(label)
        self._labels = self._labels - labels
