"""A browser reads why a topic is late, and who its workers are. All processes are real."""

from __future__ import annotations

import asyncio
import json
import subprocess
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from ddq.client import NewTask, RetryPolicy, SyncClient, TopicSettings
from tests.e2e.conftest import DDQ, TIMEOUT_S
from tests.e2e.test_console import console, running
from tests.support.browser import browsing

pytestmark = pytest.mark.timeout(400)

WORKER = """
import asyncio, sys
from ddq.client import Client
from ddq.worker import Worker

async def handle(job):
    await asyncio.sleep(float(job.payload))

async def main(address, *topics):
    async with Client(address) as client:
        await Worker(client, topics, handle, concurrency=2).run()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def browser():
    with browsing() as opened:
        yield opened


@contextmanager
def process(*command):
    with subprocess.Popen(command) as started:
        try:
            yield started
        finally:
            started.kill()


def reads(browser, selector, *phrases):
    """Wait until an element has all the phrases."""
    browser.until(
        lambda: any(all(each in text for each in phrases) for text in browser.texts(selector))
    )


def test_each_cause_of_a_running_queue_is_named_and_a_killed_worker_is_gone(browser, dev):
    with console(dev.address) as url, SyncClient(dev.address) as client, ExitStack() as stack:

        def work(*topics):
            return stack.enter_context(process(DDQ[0], "-c", WORKER, dev.address, *topics))

        def fill(topic, count, seconds, **settings):
            client.create_topic(topic, settings=TopicSettings(**settings))
            client.enqueue_batch(topic, [NewTask(payload=b"%d" % seconds)] * count)

        client.create_topic("paused")
        client.pause_topic("paused")
        client.enqueue("paused", b"0", delay=timedelta(seconds=1))
        fill("alone", 1, 0)
        fill("busy", 3, 3_600)
        fill("rate", 900, 0, max_leases_per_second=2)
        fill("lease", 3, 3_600, max_leased=1)
        client.create_topic("shared")
        busy = work("busy", "shared")
        work("rate", "lease", "paused")

        browser.open(url)
        reads(browser, "#topic-busy .why", "all slots are busy (2 slots on 1 worker)")
        client.enqueue("shared", b"0")
        reads(browser, "#topic-paused .why", "the topic is paused", "ddq topics resume paused")
        reads(browser, "#topic-alone .why", "no worker is connected")
        reads(browser, "#topic-rate .why", "the rate limit of 2 per second")
        reads(browser, "#topic-lease .why", "the lease limit of 1 at a time")
        reads(browser, "#topic-shared .why", "all slots are busy", "2 in use for other topics")

        browser.press(".bar nav a", "Workers")
        reads(browser, "#topic-busy tbody tr", f":{busy.pid}", "full", "ddq-python", "2 of 2")
        assert len(browser.texts("#topic-busy .held a")) == 2
        busy.kill()
        work("alone")
        browser.shows("#topic-busy .state", ["gone"])
        browser.shows("#topic-alone .state", ["running"])
        browser.open(f"{url}topic?name=shared&view=workers")
        assert browser.texts(".workers .state") == ["gone"]
        reads(browser, ".why", "no worker is connected (the last was seen")
        browser.open(f"{url}topic?name=alone")
        browser.shows(".why", [])
        assert browser.errors() == []
        browser.open("about:blank")


async def test_a_missing_scheduler_and_a_store_that_does_not_confirm_are_named(browser, tmp_path):
    cluster = SentinelCluster(
        folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, as_shipped=True, terms=True
    )

    def schedule_late(address, url):
        with SyncClient(address, timeout_s=TIMEOUT_S) as client:
            client.enqueue("mail", delay=timedelta(seconds=1))
            client.enqueue("mail", delay=timedelta(seconds=2))
        browser.open(f"{url}topic?name=mail")
        reads(browser, ".why", "no scheduler", "ddq scheduler")
        with process(*DDQ, "scheduler", *store):
            reads(browser, ".why", "no worker is connected")

    def ask_the_stalled_store(address):
        command = [*DDQ, "stats", "mail", "--json", "--timeout", "5s", "--address", address]
        run = partial(subprocess.run, command, capture_output=True, timeout=TIMEOUT_S, check=False)
        # On a loaded machine the short timeout can expire before the command has connected.
        printed = browser.until(lambda: run().stdout)
        assert json.loads(printed)["late_cause"] == "store_not_confirming"
        reads(browser, "#outdated", "the store is not confirming writes", "has 0 of its 2 replicas")
        browser.open("about:blank")

    try:
        await cluster.start()
        master = await cluster.master()
        store = ("--store", cluster.store_url, "--data-nodes", cluster.data_nodes)
        with running("serve", *store) as address, console(address) as url:
            await asyncio.to_thread(schedule_late, address, url)
            for replica in set(cluster.group(master)) - {master}:
                await cluster.kill(replica)
            await asyncio.to_thread(ask_the_stalled_store, address)
    finally:
        await cluster.stop()


def test_the_list_keeps_its_filter_and_fits_a_phone(browser, dev):
    long_name = "mail-" + "x" * 120
    with console(dev.address) as url, SyncClient(dev.address) as client:
        client.create_topic("sms")
        once = TopicSettings(default_retry_policy=RetryPolicy(max_attempts=1))
        client.create_topic(long_name, settings=once)
        client.enqueue(long_name)
        client.nack(*client.retrieve(long_name, wait=timedelta(seconds=20)))
        browser.open(url)
        browser.type("#filter input", "ma")
        browser.shows("tbody th", [long_name])
        client.create_topic("map")
        browser.shows("tbody th", [long_name, "map"])
        # Goes to the focused element, at its cursor.
        browser.devtools("Input.insertText", text="i")
        browser.shows("tbody th", [long_name])
        assert browser.address() == f"{url}?filter=mai"
        browser.type("#filter input", "ma")
        browser.shows("tbody th", [long_name, "map"])

        screen = {"width": 375, "height": 800, "deviceScaleFactor": 1, "mobile": True}
        browser.devtools("Emulation.setDeviceMetricsOverride", **screen)
        boxes = browser.run(
            "return [...document.querySelectorAll('[data-label=Dead], [data-label=Late]')]"
            ".map((cell) => cell.getBoundingClientRect()).map((box) => [box.left, box.right])"
        )
        browser.devtools("Emulation.clearDeviceMetricsOverride")
        assert [0 < left < right < 375 for left, right in boxes] == [True] * 4
        browser.open("about:blank")
