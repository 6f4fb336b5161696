"""The console as an operator uses it: real processes, and a real browser.

Needs Chromium and its driver: on Debian, ``apt install chromium chromium-driver``.
"""

from __future__ import annotations

import asyncio
import subprocess
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from ddq.client import Access, RetryPolicy, SyncClient, TaskState, TopicSettings
from tests.e2e.conftest import DDQ, TIMEOUT_S, Dev
from tests.support.access import AccessFile
from tests.support.browser import Browser

HOSTILE = "<img src=x onerror='window.ran=1'><script>window.ran=1</script>"


def console(address: str) -> AbstractContextManager[str]:
    """`ddq console` until the block ends; gives its URL."""
    return running("console", "--address", address)


@contextmanager
def running(*arguments: str) -> Iterator[str]:
    """A command on a free port until the block ends; gives where it says that it is."""
    command = [*DDQ, *arguments, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().split(" on ")[1].split(",")[0]
        finally:
            process.terminate()
            assert process.wait(TIMEOUT_S) == 0


def test_a_task_appears_by_itself_and_is_cancelled(browser: Browser, dev: Dev) -> None:
    with console(dev.address) as url, SyncClient(dev.address) as client:
        browser.open(url)
        assert browser.texts("h2") == ["No topics yet"]
        client.create_topic("mail", settings=TopicSettings(journal=True))
        browser.shows("tbody th", ["mail"])
        browser.press("tbody th a")
        browser.shows(".empty", ["No scheduled tasks."])
        hour = timedelta(hours=1)
        due = client.enqueue("mail", b'{"to": "Ada"}', task_id="welcome", delay=hour).due_time
        browser.shows("tbody th", ["welcome"])
        assert browser.texts(".figures dd")[0] == "1"
        browser.press("tbody th a", "welcome")
        browser.shows("pre.payload", ['{\n  "to": "Ada"\n}'])
        assert due is not None
        assert f"due {due:%Y-%m-%d %H:%M:%S}" in browser.texts(".summary")[0]

        browser.press("button", "Reschedule…")
        browser.type("#amount", "3")
        browser.press("dialog[open] button", "Reschedule")
        browser.shows(".notice", ["The task has a new due time."])
        assert client.get_task("mail", "welcome").due_time < due  # type: ignore[operator]

        browser.press("button", "Cancel…")
        browser.press("dialog[open] button", "Keep it")
        assert client.get_task("mail", "welcome").state.name == "SCHEDULED"
        browser.press("button", "Cancel…")
        browser.press("dialog[open] button", "Cancel the task")
        browser.shows(".summary .state", ["cancelled"])
        assert client.get_task("mail", "welcome").state.name == "CANCELLED"
        operations = browser.texts("table.history td:nth-child(2)")
        assert operations == ["cancel", "reschedule", "enqueue"]
        assert browser.errors() == []


def test_a_dead_task_is_redriven_and_its_page_follows(browser: Browser, dev: Dev) -> None:
    with console(dev.address) as url, SyncClient(dev.address) as client:
        once = TopicSettings(journal=True, default_retry_policy=RetryPolicy(max_attempts=1))
        client.create_topic("mail", settings=once)
        client.enqueue("mail", HOSTILE.encode(), task_id=HOSTILE, headers={HOSTILE: HOSTILE})
        (lease,) = client.retrieve("mail", wait=timedelta(seconds=20))
        client.nack(lease, error=HOSTILE)
        browser.open(f"{url}topic?name=mail&view=dead")
        assert browser.texts("tbody th") == [HOSTILE]
        browser.press("tbody th a")
        browser.shows("h1", [HOSTILE])
        assert browser.texts("pre.payload") == [HOSTILE]
        assert browser.texts(".headers dt") == browser.texts(".headers dd") == [HOSTILE]
        browser.press("button", "Redrive…")
        browser.press("dialog[open] button", "Redrive")
        browser.shows(".summary .state", ["ready"])
        (lease,) = client.retrieve("mail", wait=timedelta(seconds=20))
        browser.shows(".summary .state", ["leased"])
        client.ack(lease)
        browser.until(lambda: browser.texts("table.history td:nth-child(2)")[:1] == ["ack"])
        assert browser.texts("pre.payload") == [], "a finished task has none"
        assert browser.run("return window.ran ?? null") is None
        assert browser.errors() == []


def test_a_change_of_leadership_is_seen(browser: Browser, tmp_path: Path) -> None:
    dev = Dev(tmp_path / "data")
    dev.start("--leader-lease-ms", "500")
    try:
        with console(dev.address) as url:

            def leader(last_epoch: int) -> str:
                """The next one, which a due task brings."""
                with SyncClient(dev.address) as client:
                    client.enqueue("mail")
                browser.until(lambda: int(browser.texts("td.epoch")[0]) > last_epoch)
                return browser.texts("td:nth-child(2) code")[0]

            with SyncClient(dev.address) as client:
                client.create_topic("mail")
            browser.open(f"{url}topic?name=mail&view=shards")
            first = leader(0)
            dev.kill(dev.pid)
            browser.shows("#outdated strong", ["The server does not answer"])
            dev.start("--leader-lease-ms", "500", "--listen", dev.address)
            browser.shows("#connection", ["Live"])
            assert leader(1) != first
    finally:
        dev.stop()


async def test_a_failover_is_seen(browser: Browser, tmp_path: Path) -> None:
    cluster = SentinelCluster(
        folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, as_shipped=True, terms=True
    )
    try:
        await cluster.start()
        first = await cluster.master()
        store = ("--store", cluster.store_url, "--data-nodes", cluster.data_nodes)
        with running("serve", *store) as address, console(address) as url:

            def follow() -> None:
                browser.open(f"{url}store")
                assert browser.texts("tbody th")[0] == first.address
                assert len(browser.texts("th.replica")) == 2
                seen.set()
                browser.until(lambda: browser.texts("tbody th")[:1] not in ([], [first.address]))
                browser.until(lambda: "not connected to its master" in browser.texts("td .bad"))

            seen = threading.Event()
            following = asyncio.create_task(asyncio.to_thread(follow))
            assert await asyncio.to_thread(seen.wait, TIMEOUT_S)
            await cluster.kill(first)
            await following
    finally:
        await cluster.stop()


def rows_of_the_bar(browser: Browser, width_px: int) -> int:
    """In how many rows a screen shows what the bar has, without its search field."""
    screen = {"width": width_px, "height": 800, "deviceScaleFactor": 1, "mobile": True}
    browser.devtools("Emulation.setDeviceMetricsOverride", **screen)
    boxes = browser.run(
        "return [...document.querySelectorAll('.bar :is(.brand, nav, button)')]"
        ".map((one) => one.getBoundingClientRect()).map((box) => [box.top, box.bottom])"
    )
    browser.devtools("Emulation.clearDeviceMetricsOverride")
    rows = 0
    end = 0.0
    for top, bottom in sorted(boxes):
        rows += top >= end
        end = max(end, bottom)
    return rows


def test_a_person_signs_in_with_a_token(browser: Browser, tmp_path: Path) -> None:
    access = AccessFile(tmp_path)
    token, narrow = access.token("*:all"), access.token("mail:read")
    dev = Dev(tmp_path / "data")
    dev.start("--access-file", str(access.path))
    try:
        with console(dev.address) as url:
            with SyncClient(dev.address, access=Access(token=token)) as client:
                client.enqueue("mail", task_id="a", delay=timedelta(hours=1))
            task = f"{url}task?{urlencode({'topic': 'mail', 'id': 'a'})}"
            browser.open(task)
            assert browser.texts("h1") == ["Sign in"]
            browser.type("#token", narrow)
            browser.press("main button", "Sign in")
            browser.shows("h1", ["a"])
            browser.open(url)
            browser.shows("tbody th", ["mail"])
            (cookie,) = browser.cookies()
            assert (cookie["httpOnly"], cookie["sameSite"]) == (True, "Strict")
            browser.open(task)
            assert browser.texts("main [data-open]") == []
            browser.press("button", "Sign out")
            browser.shows("h1", ["Sign in"])
            browser.open(task)
            assert browser.texts("h1") == ["Sign in"]
            browser.type("#token", token)
            browser.press("main button", "Sign in")
            browser.shows("h1", ["a"])
            browser.open(url)
            browser.shows("tbody th", ["mail"])
            assert rows_of_the_bar(browser, width_px=400) == 1
            access.revoke(token)
            browser.shows("h1", ["Sign in"])
    finally:
        dev.stop()


ENTER = "\ue007"
TRACEBACK = 'Traceback (most recent call last):\n  File "shop.py", line 7, in <module>\n    pay()'


def bury(client, task_id, payload=b"x"):
    client.enqueue("mail", payload, task_id=task_id)
    (lease,) = client.retrieve("mail", wait=timedelta(seconds=20))
    client.nack(lease, error=f"KeyError: 'card'\n{TRACEBACK}", dead_letter=True)


def test_a_task_is_found_with_its_traceback_and_downloaded(browser, dev, tmp_path):
    payload = bytes(range(256)) * 400
    with console(dev.address) as url, SyncClient(dev.address) as client:
        bury(client, "order/7 ä", payload)
        client.enqueue("other", task_id="order/7 ä")
        browser.open(url)
        browser.type(".find-task [name=id]", HOSTILE + ENTER)
        browser.shows(".empty h2", ["No task found"])
        assert browser.texts("h1") == [HOSTILE]
        browser.type(".find-task [name=id]", "order/7 ä" + ENTER)
        browser.shows("tbody th", ["mail", "other"])
        browser.press("tbody th a", "mail")
        browser.shows("pre.traceback", [TRACEBACK])
        assert browser.texts(".last-error bdi") == ["KeyError: 'card'"]
        browser.devtools(
            "Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path)
        )
        browser.press("a", "Download")
        file = tmp_path / "order_7__.bin"
        browser.until(lambda: file.exists() and file.read_bytes() == payload)
        assert browser.errors() == []


def test_a_topic_is_paused_and_resumed(browser, dev):
    with console(dev.address) as url, SyncClient(dev.address) as client:
        client.create_topic("mail")
        browser.open(f"{url}topic?name=mail")
        for action, badges in (("Pause", ["paused"]), ("Resume", [])):
            browser.press("button", f"{action}…")
            browser.press("dialog[open] button", action)
            browser.shows("h1", [" ".join(["mail", *badges])])
            assert client.get_topic("mail").paused is bool(badges)
        assert browser.errors() == []


def test_selected_dead_tasks_are_redriven_and_deleted(browser, dev):
    with console(dev.address) as url, SyncClient(dev.address) as client:
        client.create_topic("mail", shards=4)
        ids = ["f", "e", "d", "c", HOSTILE, "a"]
        for task_id in reversed(ids):
            bury(client, task_id)
        browser.open(f"{url}topic?name=mail&view=dead")
        assert browser.texts("tbody th") == ids
        assert set(browser.texts("td.error")) == {"KeyError: 'card'"}
        # After an update has moved the rows, each box still belongs to the task beside it.
        client.delete_dead("mail", "f")
        browser.shows("tbody th", ids[1:])
        # Select while an update is in flight: its response must not move the rows.
        browser.run("""document.addEventListener("htmx:after:request", ({ detail }) => {
            if (window.selected || detail.ctx.text.includes('value="e"')) return;
            document.querySelector("tbody tr:nth-child(2) input").click();
            window.selected = true;
        })""")
        client.delete_dead("mail", "e")
        browser.until(lambda: browser.run("return window.selected"))
        browser.press("tbody tr:nth-child(4) input")
        browser.press("button", "Redrive selected…")
        assert browser.texts("dialog[open] h2") == ["Redrive 2 tasks?"]
        browser.press("dialog[open] button", "Redrive")
        browser.shows("tbody th", ["c", "a"])
        assert [client.get_task("mail", each).run for each in ("d", HOSTILE)] == [2, 2]
        browser.press("#select-all")
        # Enter on a checkbox must not redrive without confirmation.
        browser.run("document.querySelector('tbody input').focus()")
        browser.devtools("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")
        browser.press("button", "Delete selected…")
        browser.press("dialog[open] button", "Delete")
        browser.shows(".empty", ["No dead tasks."])
        assert {client.get_task("mail", each).state.name for each in "ca"} == {"PURGED"}
        assert browser.errors() == []


def test_the_tasks_of_a_key_are_found_and_cancelled(browser, dev):
    with console(dev.address) as url, SyncClient(dev.address) as client:
        call = b'{"function":"remind","arguments":{"order":7}}'
        for task_id, key in (("a", HOSTILE), ("b", HOSTILE), ("c", "other")):
            client.enqueue("mail", call, task_id=task_id, key=key, delay=timedelta(hours=1))
        browser.open(f"{url}topic?name=mail")
        assert browser.texts("td .call") == ["remind(order=7)"] * 3
        # An update of the page keeps what has been typed.
        browser.type("#find-key [name=key]", HOSTILE)
        client.enqueue("mail", task_id="d", delay=timedelta(hours=2))
        browser.shows("tbody th", ["a", "b", "c", "d"])
        browser.until(lambda: browser.texts("figcaption span")[0] == "Succeeded 0/s")
        browser.run("document.querySelector('#find-key').requestSubmit()")
        browser.shows("tbody th", ["a", "b"])
        browser.press("button", "Cancel all…")
        browser.press("dialog[open] button", "Cancel all")
        browser.shows(".notice", ["Tasks cancelled: 2. None was running."])
        assert [task.id for task in client.list_tasks("mail", TaskState.SCHEDULED)] == ["c", "d"]
        assert browser.run("return window.ran ?? null") is None
        assert browser.errors() == []
