"""Takes samples while no page is open, so that charts begin before one is."""

from __future__ import annotations

import asyncio
import logging
from itertools import accumulate

from ddq.client import Client
from ddq.errors import DdqError, PermissionDenied, Unauthenticated
from ddq.ops.console.series import STEP_S, Series
from ddq.ops.diagnosis.diagnosis import read_topics

log = logging.getLogger(__name__)

SAMPLED_MAX_COUNT = 100
"""Topics of one round; fewer than have samples, so that those that people look at keep theirs."""
SHARDS_MAX_COUNT = 200
"""Shards that are asked in one round: each costs the store one script."""


async def sample_topics(client: Client, series: Series) -> None:
    """Takes samples of the first topics by name, every STEP_S.

    It ends when the server refuses it, or when it is cancelled.
    """
    while True:
        try:
            await _sample(client, series)
        except (Unauthenticated, PermissionDenied):
            log.info(
                "charts collect data only after their page is opened; to collect it from startup, "
                "give the console a token with the scope *:read (--token-file)"
            )
            return
        except DdqError as error:
            log.debug("could not collect chart data; retrying: %(error)s", {"error": error})
        await asyncio.sleep(STEP_S)


async def _sample(client: Client, series: Series) -> None:
    page = await client.topics_page(page_size=SAMPLED_MAX_COUNT)
    totals = accumulate(topic.shards for topic in page.items)
    names = [
        topic.name
        for topic, total in zip(page.items, totals, strict=True)
        if total <= SHARDS_MAX_COUNT
    ]
    for name, found in (await read_topics(client, names)).items():
        if isinstance(found, DdqError):
            log.debug(
                "could not collect chart data of %(topic)s; retrying: %(error)s",
                {"topic": name, "error": found},
            )
        else:
            series.add(name, found.stats, found.late)
