"""The summary of dead tasks in a browser."""

from ddq.client import SyncClient
from tests.e2e.test_console import HOSTILE, console
from tests.support.dead import bury, call_of


def test_the_dead_tasks_of_one_error_are_counted_and_deleted(browser, dev):
    with console(dev.address) as url, SyncClient(dev.address) as client:
        bury(client, "shop", {f"c{n}": (call_of("charge"), f"Declined: {n}") for n in range(3)})
        bury(client, "shop", {"other": (call_of(HOSTILE), HOSTILE)})
        browser.open(f"{url}topic?name=shop&view=dead")
        browser.press("a", "Count by function and error")
        browser.shows(".causes td.number", ["3", "1"])
        assert browser.texts(".causes td.function") == ["charge", HOSTILE]
        browser.press(".causes td.error a", "Declined: <*>")
        browser.until(lambda: sorted(browser.texts("tbody th")) == ["c0", "c1", "c2"])
        browser.press("button", "Delete…")
        assert browser.texts("dialog[open] h2") == ["Delete 3 tasks?"]
        browser.press("dialog[open] button", "Delete")
        browser.shows(".notice", ["Dead tasks deleted: 3."])
        assert [task.id for task in client.list_dead("shop")] == ["other"]
        assert browser.run("return window.ran ?? null") is None
        assert browser.errors() == []


def test_errors_that_differ_in_a_name_with_digits_are_separate_groups(browser, dev):
    errors = [f"KeyError: '{key}'" for key in ("address_line2", "oauth2_token", "sha256")]
    with console(dev.address) as url, SyncClient(dev.address) as client:
        bury(client, "shop", {error: (call_of("charge"), error) for error in errors})
        browser.open(f"{url}dead/summary?topic=shop")
        browser.until(lambda: browser.texts(".causes td.error"))
        assert sorted(browser.texts(".causes td.error")) == errors
