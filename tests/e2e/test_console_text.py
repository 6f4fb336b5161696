"""Times, notices, other scripts and long names in a browser."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from urllib.parse import urlencode

import pytest

from ddq.client import SyncClient, TopicSettings
from tests.e2e.conftest import Dev
from tests.e2e.test_console import console
from tests.support.browser import Browser
from tests.support.dead import call_of
from tests.unit.test_visible import WRITING

TOPIC, ID, KEY, ERROR = "t" * 128, "i" * 120, "k" * 120, "E" * 300
WRITTEN = " ".join(WRITING[name] for name in ("family", "Persian", "Scotland"))
VIEWS = ("scheduled", "leased", "dead", "workers", "shards", "settings")
PAGES = (
    "",
    "workers",
    "store",
    f"?filter={KEY}",
    *(f"topic?name={TOPIC}&view={view}" for view in VIEWS),
    f"topic?name={TOPIC}&key={KEY}",
    f"topic?name={TOPIC}&key=no{KEY}",
    f"topic?name={KEY}",
    *(f"task?topic={TOPIC}&id={ID}{state}" for state in ("dead", "leased", "later")),
    f"task?topic=plain&id={ID}dead",
    f"search?id={ID}dead",
    f"search?id={KEY}",
    f"dead/summary?topic={TOPIC}",
    f"dead/summary?topic={TOPIC}&function={KEY}",
)
TOO_WIDE = """
    const width = document.documentElement.clientWidth;
    const isWide = (one) => one.scrollWidth > one.clientWidth + 1;
    const found = isWide(document.documentElement) ? ["the page"] : [];
    // Only tables of numbers may scroll sideways: a name must not push its columns out of view.
    for (const table of document.querySelectorAll(".scroll")) {
      if (isWide(table) && /(\\w)\\1{50}/.test(table.innerText)) found.push("a table");
    }
    for (const dialog of document.querySelectorAll("dialog")) {
      dialog.showModal();
      if (isWide(dialog) || dialog.getBoundingClientRect().right > width) found.push(dialog.id);
      dialog.close();
    }
    return found;
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A console whose tasks have long names, keys and errors."""
    dev = Dev(tmp_path_factory.mktemp("text") / "data")
    dev.start()
    try:
        with console(dev.address) as found, SyncClient(dev.address) as client:
            hour, wait = timedelta(hours=1), timedelta(seconds=20)
            settings = TopicSettings(journal=True, default_lease_duration=hour)
            client.create_topic(TOPIC, settings=settings)
            for topic, task_id, text in (
                (TOPIC, f"{ID}dead", KEY),
                ("plain", f"{ID}dead", KEY),
                ("plain", WRITTEN, WRITTEN),
            ):
                client.enqueue(topic, call_of(text), task_id=task_id, key=text, headers={KEY: text})
                error = f"{text}\u202e{ERROR}\n{ERROR}"
                client.nack(*client.retrieve(topic, wait=wait), error=error, dead_letter=True)
            for state in ("leased", "waiting"):
                client.enqueue(TOPIC, task_id=ID + state, key=KEY, key_limit=1)
            assert client.retrieve(TOPIC, wait=wait)
            client.enqueue(TOPIC, task_id=f"{ID}later", key=KEY, delay=hour, expire_after=hour)
            yield found
    finally:
        dev.stop()


def visit(browser: Browser, url: str) -> Iterator[str]:
    for page in PAGES:
        browser.open(url + page)
        browser.shows(".scan", [])
        yield re.sub(r"(\w)\1{9,}", r"\1…", page)


@pytest.fixture
def phone(browser: Browser) -> Iterator[Browser]:
    screen = {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    browser.devtools("Emulation.setDeviceMetricsOverride", **screen)
    yield browser
    browser.devtools("Emulation.clearDeviceMetricsOverride")


def test_long_names_fit_a_phone(phone: Browser, url: str) -> None:
    assert {page: wide for page in visit(phone, url) if (wide := phone.run(TOO_WIDE))} == {}


def test_a_phone_opens_a_topic_at_its_top_with_the_chosen_tab(phone: Browser, url: str) -> None:
    phone.open(f"{url}topic?name={TOPIC}&view=settings&done=limits")
    assert phone.run("return scrollY") == 0
    tab = phone.run("return document.querySelector('.tabs [aria-current]').getBoundingClientRect()")
    assert 0 <= tab["left"] < tab["right"] <= 390


def test_each_time_has_its_zone(browser: Browser, url: str) -> None:
    script = """return [document.querySelector("main").innerText,
        ...[...document.querySelectorAll("[title]")].map((one) => one.title)].join("\\n")"""
    text = "\n".join(browser.run(script) for _ in visit(browser, url))
    assert set(re.findall(r"\b\d\d:\d\d:\d\d( UTC)?", text)) == {" UTC"}


def test_the_times_of_charts_have_their_zone(browser: Browser, url: str) -> None:
    browser.open(f"{url}topic?name=plain")
    browser.run("""window.labels = [];
        CanvasRenderingContext2D.prototype.fillText = (text) => labels.push(text)""")
    times = browser.until(lambda: [text for text in browser.run("return labels") if ":" in text])
    assert {text[5:] for text in times} == {" UTC"}
    browser.press(".u-over")
    pointed = browser.until(lambda: browser.texts("figcaption time")[0])
    assert re.fullmatch(r"\d\d:\d\d:\d\d UTC", pointed)


def test_joiners_are_text_and_an_override_is_not(browser: Browser, url: str) -> None:
    browser.open(f"{url}task?{urlencode({'topic': 'plain', 'id': WRITTEN})}")
    assert browser.texts("h1, .facts bdi, .headers dd") == [WRITTEN] * 3
    assert browser.texts(".last-error bdi") == [f"{WRITTEN}\\u{{202e}}{ERROR}"]
    browser.open(f"{url}topic?name=plain&view=dead")
    assert WRITTEN in browser.texts("tbody th")


@pytest.mark.parametrize(
    "page", ["topic?name=plain&done=resumed", f"task?topic={TOPIC}&id={ID}later&done=rescheduled"],
    ids=["topic", "task"],
)  # fmt: skip
def test_a_notice_outlasts_updates_but_not_a_reload(browser: Browser, url: str, page: str) -> None:
    browser.open(url + page)
    (notice,) = browser.texts(".notice[role=status]")
    browser.run("window.n = 0; document.addEventListener('htmx:after:swap', () => window.n++)")
    browser.until(lambda: browser.run("return window.n") >= 2)
    assert browser.texts(".notice[role=status]") == [notice]
    browser.open(browser.address())
    assert browser.texts(".notice[role=status]") == []
