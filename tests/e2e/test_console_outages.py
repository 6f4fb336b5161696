"""What a browser shows while the console, the server or the store is down, and afterwards."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from ddq.client import SyncClient, TopicSettings
from tests.e2e.conftest import DDQ, TIMEOUT_S, Dev
from tests.e2e.test_console import console, running
from tests.support.browser import Browser
from tests.support.dead import call_of

pytestmark = pytest.mark.timeout(400)

Site = tuple[str, int]

HOUR = timedelta(hours=1)
OPACITY = "return getComputedStyle(document.querySelector('main')).opacity"
WARNING = """
    const banner = document.getElementById("outdated"), box = banner?.getBoundingClientRect();
    return box?.height && box.top >= 0 && box.bottom < innerHeight / 2 ? banner.innerText : "";
"""


def looks_outdated(browser: Browser, cause: str) -> None:
    """Wait for a warning in the upper half of the window, above a faded page."""
    browser.until(lambda: cause in browser.run(WARNING))
    assert " UTC" in browser.run(WARNING)
    assert float(browser.run(OPACITY)) < 1
    assert browser.texts("#connection") != ["Live"]


def looks_live(browser: Browser) -> None:
    browser.shows("#connection", ["Live"])
    assert (browser.run(WARNING), browser.run(OPACITY)) == ("", "1")


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def console_process(address: str, listen: str = "127.0.0.1:0") -> Iterator[Site]:
    """Yield the URL and the process id of a console."""
    command = [*DDQ, "console", "--address", address, "--listen", listen]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().split(" on ")[1].split(",")[0], process.pid
        finally:
            process.kill()


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """One server for all tests, each of which has its own topics."""
    server = Dev(tmp_path_factory.mktemp("outages") / "data")
    server.start()
    try:
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="module")
def site(dev: Dev) -> Iterator[Site]:
    with console_process(dev.address) as started:
        yield started


def test_a_page_that_was_opened_during_an_outage_works_afterwards(
    browser: Browser, dev: Dev, site: Site
) -> None:
    url, _ = site
    with SyncClient(dev.address) as client:
        client.enqueue("opened", b"x", task_id="a", delay=HOUR)
    dev.stop()
    # A payload is no page: if this one retried, it would insert the payload as HTML.
    browser.open(f"{url}task/payload?topic=opened&id=a")
    download_retries = browser.find("[hx-get]")
    browser.open(f"{url}task?topic=opened&id=a")
    assert browser.texts("h1") == ["The server does not answer"]
    footer = browser.texts("#connection")
    dev.start("--listen", dev.address)
    browser.shows("h1", ["a"])
    browser.press("button", "Cancel…")
    browser.press("dialog[open] button", "Cancel the task")
    browser.shows(".summary .state", ["cancelled"])
    assert footer != ["Live"]
    assert not download_retries


def test_a_task_page_outlives_a_restart_of_the_server(
    browser: Browser, dev: Dev, site: Site
) -> None:
    url, _ = site
    with SyncClient(dev.address) as client:
        client.create_topic("restart", settings=TopicSettings(journal=True))
        client.enqueue("restart", call_of("send"), task_id="a", delay=HOUR)
    browser.open(f"{url}task?topic=restart&id=a")
    details = ".call, pre.payload, table.history"
    before = browser.texts(details)
    assert len(before) == 3
    dev.stop()
    browser.until(lambda: "The server does not answer" in browser.texts("body")[0])
    dev.start("--listen", dev.address)
    browser.until(lambda: "does not answer" not in browser.texts("body")[0])
    assert browser.texts(details) == before
    looks_live(browser)


@pytest.mark.parametrize("part", ["console", "server", "store"])
def test_numbers_look_outdated_while_a_process_hangs(
    browser: Browser, dev: Dev, site: Site, part: str
) -> None:
    url, pid = site
    with SyncClient(dev.address) as client:
        client.enqueue(part, delay=HOUR)
        browser.open(f"{url}topic?name={part}")
        with frozen({"console": pid, "server": dev.pid, "store": dev.store_pid}[part]):
            looks_outdated(browser, f"The {part} does not answer")
            assert browser.texts(".figures dd")[0] == "1"
        client.enqueue(part, delay=HOUR)
        browser.until(lambda: browser.texts(".figures dd")[0] == "2")
        looks_live(browser)


def test_a_list_and_its_filter_outlive_a_restart_of_the_console(browser: Browser, dev: Dev) -> None:
    with SyncClient(dev.address) as client:
        client.create_topic("mail")
        client.create_topic("sms")
    with console_process(dev.address) as (url, _):
        browser.open(url)
    looks_outdated(browser, "The console does not answer")
    browser.type("#filter input", "sms")
    with console_process(dev.address, urlsplit(url).netloc):
        browser.shows("tbody th", ["sms"])
        looks_live(browser)


def test_a_page_that_stops_updating_is_not_called_live(
    browser: Browser, dev: Dev, site: Site
) -> None:
    url, _ = site
    with SyncClient(dev.address) as client:
        client.enqueue("deleted", task_id="a")
        client.nack(*client.retrieve("deleted", wait=timedelta(seconds=20)), dead_letter=True)
        browser.open(f"{url}topic?name=deleted&view=dead")
        browser.press("#select-all")
        browser.until(lambda: "tasks are selected" in "".join(browser.texts("#outdated")))
        browser.press("#select-all")
        looks_live(browser)
        client.delete_dead("deleted", "a")
        client.delete_topic("deleted")
        browser.shows("h1", ["Not found"])
        assert browser.texts("#connection") == [""]


async def test_a_sick_node_is_shown_and_an_action_outlasts_a_failover(
    browser: Browser, tmp_path: Path
) -> None:
    cluster = SentinelCluster(
        folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, as_shipped=True, terms=True
    )

    def see_the_sick_node(url: str, node: str) -> None:
        browser.open(f"{url}store")
        browser.shows(".notice.bad > code", [node])
        assert "Remedy: " in browser.texts(".notice.bad")[0]
        (row,) = [text for text in browser.texts(".nodes tr") if "sick" in text]
        assert node in row

    def open_the_dialog(url: str, client: SyncClient) -> None:
        # The server confirms nothing until it has read the node's settings again.
        client.enqueue("mail", task_id="a", delay=HOUR, timeout_s=90)
        browser.open(f"{url}task?topic=mail&id=a")
        browser.press("button", "Cancel…")

    def confirm(client: SyncClient) -> None:
        browser.press("dialog[open] button", "Cancel the task")
        browser.shows(".summary .state", ["cancelled"])
        assert "cancelled" in browser.texts(".notice")[0]
        assert client.get_task("mail", "a").state.name == "CANCELLED"
        looks_live(browser)

    try:
        await cluster.start()
        master = await cluster.master()
        sick = next(node for node in cluster.group(master) if node != master)
        store = ("--store", cluster.store_url, "--data-nodes", cluster.data_nodes)
        with (
            running("serve", *store) as address,
            console(address) as url,
            SyncClient(address, timeout_s=TIMEOUT_S) as client,
        ):
            dump = Path((await cluster.command(sick, "CONFIG", "GET", "dir"))[1]) / "dump.rdb"
            dump.unlink(missing_ok=True)
            dump.mkdir()
            # Otherwise a replica that cannot save exits at the next write.
            ignore = "replica-ignore-disk-write-errors"
            await cluster.command(sick, "CONFIG", "SET", "save", "1 0", ignore, "yes")
            await asyncio.to_thread(see_the_sick_node, url, sick.address)
            dump.rmdir()
            await asyncio.to_thread(browser.shows, ".notice.bad", [])
            await cluster.command(sick, "CONFIG", "SET", "save", "", ignore, "no")
            await asyncio.to_thread(open_the_dialog, url, client)
            await cluster.wait_until_in_sync()
            await cluster.kill(master)
            await asyncio.to_thread(confirm, client)
    finally:
        await cluster.stop()
