"""Signing in with a browser, and what a token for some topics is shown."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import timedelta
from typing import NamedTuple

import pytest

from ddq.client import Access, SyncClient
from tests.e2e.conftest import Dev
from tests.e2e.test_console import ENTER, console
from tests.e2e.test_console_outages import frozen
from tests.support.access import AccessFile
from tests.support.browser import Browser


class Site(NamedTuple):
    url: str
    token: str
    """For one of the two topics."""
    admin_token: str
    store_pid: int


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("sign-in")
    access = AccessFile(folder)
    token, narrow = access.token("*:all"), access.token("mail:all")
    dev = Dev(folder / "data")
    dev.start("--access-file", str(access.path))
    try:
        with SyncClient(dev.address, access=Access(token=token)) as client:
            for topic in ("billing", "mail"):
                client.enqueue(topic, task_id="a", key="k", delay=timedelta(hours=1))
        with console(dev.address) as url:
            yield Site(url, narrow, token, dev.store_pid)
    finally:
        dev.stop()


def sign_in(browser: Browser, token: str) -> None:
    browser.shows("h1", ["Sign in"])
    browser.type("#token", token + ENTER)
    browser.shows("#token", [])


def open_anew(browser: Browser, site: Site, page: str = "") -> None:
    browser.devtools("Network.clearBrowserCookies")
    browser.open(site.url + page)
    sign_in(browser, site.token)


def test_the_browser_does_not_end_a_sign_in_that_is_in_use(browser: Browser, site: Site) -> None:
    open_anew(browser, site)
    (cookie,) = browser.cookies()
    assert cookie["expiry"] > time.time() + timedelta(days=365).total_seconds()


@pytest.mark.parametrize("page", ["?filter=ma", "dead/summary?topic=mail"])
def test_signing_in_returns_to_the_page(browser: Browser, site: Site, page: str) -> None:
    open_anew(browser, site, page)
    assert browser.address().startswith(site.url + page)


def test_an_action_without_a_sign_in_returns_to_its_page(browser: Browser, site: Site) -> None:
    open_anew(browser, site, "task?topic=mail&id=a")
    browser.press("button", "Cancel…")
    # Otherwise an update could find the sign-in gone before the action does.
    browser.run("document.addEventListener('htmx:before:request', (e) => e.preventDefault())")
    browser.forget()
    browser.press("dialog[open] button", "Cancel the task")
    browser.shows(".notice", ["Nothing was done, because you were signed out. Sign in and retry."])
    sign_in(browser, site.token)
    assert browser.texts("h1, .summary .state") == ["a", "scheduled"]


def test_a_token_for_one_topic_lists_and_searches_it(browser: Browser, site: Site) -> None:
    url = site.url
    open_anew(browser, site)
    assert browser.texts("tbody th") == ["mail"]
    browser.type(".find-task [name=id]", "a" + ENTER)
    browser.until(lambda: browser.address() == f"{url}task?topic=mail&id=a")
    browser.open(f"{url}workers")
    assert browser.texts("h2") == ["mail"]
    browser.type(".find-task [name=id]", "k" + ENTER)
    browser.until(lambda: browser.address() == f"{url}topic?name=mail&key=k")


def test_signing_in_needs_no_store(browser: Browser, site: Site) -> None:
    browser.devtools("Network.clearBrowserCookies")
    with frozen(site.store_pid):
        browser.open(f"{site.url}store")
        browser.type("#token", "ddq_unknown_token" + ENTER)
        browser.until(lambda: browser.texts(".notice"))
        browser.type("#token", site.admin_token)
        browser.press("main button")
        browser.shows("h1", ["Store"])
        browser.until(lambda: "no answer" in browser.texts(".nodes")[0])
