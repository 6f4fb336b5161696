"""The console's dialogs in a browser: what they offer, what they store and what they report."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from ddq.app import App
from ddq.client import Access, RetryPolicy, SyncClient, TopicSettings
from ddq.errors import TaskLeased
from tests.e2e.conftest import Dev
from tests.e2e.test_console import ENTER, console
from tests.support.access import AccessFile
from tests.support.dead import bury

HOUR = timedelta(hours=1)
YEAR = datetime.now(UTC).year + 1


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    access, dev = AccessFile(folder), Dev(folder / "data")
    tokens = {scope: access.token(f"*:{scope}") for scope in ("all", "read", "read,produce")}
    dev.start("--access-file", str(access.path))
    try:
        with (
            console(dev.address) as url,
            SyncClient(dev.address, access=Access(token=tokens["all"])) as client,
        ):
            yield url, client, tokens, dev.address
    finally:
        dev.stop()


@pytest.fixture(scope="module")
def signed_in():
    return {}


@pytest.fixture
def client(site):
    return site[1]


@pytest.fixture
def visit(site, browser, signed_in):
    url, _, tokens, _ = site

    def open_page(page, scope="all"):
        if signed_in.get("scope") != scope:
            browser.open(f"{url}sign-in")
            browser.type("#token", tokens[scope] + ENTER)
            browser.until(lambda: "sign-in" not in browser.address())
            signed_in["scope"] = scope
        browser.open(url + page)

    return open_page


def keys(browser, text):
    """Type where the focus is, without clearing the field."""
    for key in text:
        name = "Enter" if key == "\r" else key
        browser.devtools("Input.dispatchKeyEvent", type="keyDown", key=name, text=key)


def submits(browser, text):
    """Type, and return whether a form would have been sent."""
    browser.run("""window.sent = false;
        window.hold = (event) => { sent = !event.defaultPrevented; event.preventDefault(); };
        addEventListener("submit", hold);""")
    keys(browser, text)
    return browser.run("""removeEventListener("submit", hold);
        dispatchEvent(new Event("pageshow"));
        return sent;""")


def choose(browser, selector, value):
    browser.run(
        """const field = document.querySelector(arguments[0]);
        field.value = arguments[1];
        field.dispatchEvent(new Event("input", { bubbles: true }));""",
        selector,
        value,
    )


def start(client, topic, task_id, **options):
    client.enqueue(topic, task_id=task_id, **options)
    (lease,) = client.retrieve(topic, wait=timedelta(seconds=20), lease=timedelta(minutes=5))
    return lease


def last_sunday(month):
    end = datetime(YEAR, month, 31, tzinfo=UTC)
    return end - timedelta(days=end.isoweekday() % 7)


def test_a_delay_starts_empty_and_is_previewed(browser, visit, client):
    client.enqueue("delay", task_id="a", delay=HOUR)
    visit("task?topic=delay&id=a")
    browser.press("button", "Reschedule…")
    assert not submits(browser, "\r")
    keys(browser, "5")
    assert " UTC" in browser.texts("#reschedule output")[0]
    keys(browser, "\r")
    browser.shows(".notice", ["The task has a new due time."])
    task = client.get_task("delay", "a")
    assert task.due_time - task.update_time == timedelta(minutes=5)
    assert browser.errors() == []


def test_a_local_time_is_stored_only_if_it_names_one_future_instant(browser, visit, client):
    client.enqueue("local", task_id="a", delay=HOUR)
    browser.devtools("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")
    visit("task?topic=local&id=a")
    browser.press("button", "Reschedule…")
    keys(browser, "5")
    browser.run("document.querySelector('#local-time').focus()")
    for text, problem in (
        ("2020-01-01T09:00", "has passed"),
        (f"{last_sunday(3):%F}T02:30", "does not exist in Europe/Berlin"),
        (f"{last_sunday(10):%F}T02:30", "occurs twice in Europe/Berlin"),
    ):
        choose(browser, "#local-time", text)
        assert problem in browser.texts("#reschedule output")[0]
        assert not submits(browser, "\r")
    browser.press("#reschedule label", "second")
    second = last_sunday(10) + timedelta(hours=1, minutes=30)
    assert f"{second:%F %T} UTC" in browser.texts("#reschedule output")[0]
    browser.press("dialog[open] button", "Reschedule")
    browser.shows(".notice", ["The task has a new due time."])
    assert client.get_task("local", "a").due_time == second

    browser.press("button", "Reschedule…")
    choose(browser, "#local-time", f"{YEAR}-07-01T09:00")
    browser.press("dialog[open] button", "Reschedule")
    summer = datetime(YEAR, 7, 1, 7, tzinfo=UTC)
    browser.until(lambda: client.get_task("local", "a").due_time == summer)


def test_a_shorter_retention_first_gives_its_number(browser, visit, client):
    bury(client, "kept", dict.fromkeys("abc", (b"", "failed")))
    visit("topic?name=kept&view=settings")
    browser.press("button", "Change retention…")
    assert not submits(browser, "\r")
    keys(browser, "5\r")
    browser.shows(".summary strong", ["5d"])
    browser.press("button", "Change retention…")
    choose(browser, "#retention select", "seconds")
    keys(browser, "0.001\r")
    browser.shows("h1", ["Purge 3 dead tasks?"])
    assert not submits(browser, "\r")
    assert client.get_topic("kept").settings.dead_retention == timedelta(days=5)
    browser.press("main button", "Save and purge")
    browser.shows(".summary strong", ["1ms"])


def test_limits_are_changed_and_the_others_stay(browser, visit, client):
    policy = RetryPolicy(2, initial_backoff=HOUR, max_backoff=2 * HOUR)
    client.create_topic("limits", settings=TopicSettings(default_retry_policy=policy))
    visit("topic?name=limits&view=settings")
    browser.press("button", "Change limits…")
    assert not submits(browser, "\r")
    keys(browser, "500")
    browser.type("#max_bytes", "2")
    browser.type("#max_run", "3")
    browser.type("#max_attempts", "4")
    browser.type("#max_leases_per_second", "9")
    browser.type("#max_leased", "7" + ENTER)
    browser.shows(".notice", ["The limits are saved."])
    browser.press("button", "Change limits…")
    keys(browser, "0\r")
    browser.until(lambda: not client.get_topic("limits").settings.max_tasks)
    saved = client.get_topic("limits").settings
    assert (saved.max_bytes, saved.max_leased, saved.max_leases_per_second) == (2 << 20, 7, 9)
    assert (saved.max_run, saved.default_retry_policy.max_attempts) == (timedelta(minutes=3), 4)
    assert saved.default_retry_policy.initial_backoff == HOUR


def test_a_refused_action_leads_back_to_its_page(browser, visit, client):
    client.enqueue("refused", task_id="a", delay=HOUR)
    visit("task?topic=refused&id=a")
    browser.press("button", "Reschedule…")
    choose(browser, "#local-time", f"{YEAR + 20}-07-01T09:00")
    browser.press("dialog[open] button", "Reschedule")
    browser.shows("h1", ["The server does not accept this request"])
    browser.press("main a", "Back")
    browser.shows("h1", ["a"])
    assert len(browser.errors()) == 1


@pytest.mark.parametrize("second_on", ["#reschedule [data-close]", "footer"])
def test_the_second_click_of_a_double_click_does_nothing(browser, visit, client, second_on):
    client.enqueue("double", task_id="a", delay=HOUR)
    visit("task?topic=double&id=a")
    for count, selector in ((1, "[data-open=reschedule]"), (2, second_on)):
        box = browser.run(
            "return document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector
        )
        place = {"x": box["x"] + 5, "y": box["y"] + 5, "button": "left", "clickCount": count}
        for kind in ("mousePressed", "mouseReleased"):
            browser.devtools("Input.dispatchMouseEvent", type=kind, **place)
    assert browser.texts("dialog[open] h2") == ["Reschedule this task"]
    assert browser.run("return document.activeElement.name") == "amount"


@pytest.mark.parametrize("revokes", [False, True])
def test_a_cancel_by_key_counts_the_running_tasks(browser, visit, client, revokes):
    topic = f"key-{revokes}"
    for task_id in "ab":
        start(client, topic, task_id, key="k")
    client.enqueue(topic, task_id="c", key="k", delay=HOUR)
    visit(f"topic?name={topic}&key=k")
    browser.press("button", "Cancel all…")
    assert not submits(browser, "\r")
    browser.run("document.querySelector('#cancel-key').close()")
    browser.press("button", "Cancel all…")
    if revokes:
        browser.press("dialog[open] label")
        assert not submits(browser, "\r")
    browser.press("dialog[open] button", "Cancel all")
    browser.shows(
        ".notice",
        ["Tasks cancelled: 3. Of these, 2 had started and may still finish."],
    )
    assert client.stats(topic).counts.leased == (0 if revokes else 2)


@pytest.mark.parametrize("revokes", [False, True])
def test_a_task_that_starts_while_its_dialog_is_open_may_finish(browser, visit, client, revokes):
    topic = f"one-{revokes}"
    client.enqueue(topic, task_id="a")
    visit(f"task?topic={topic}&id=a")
    browser.press("button", "Cancel…")
    client.retrieve(topic, wait=timedelta(seconds=20), lease=timedelta(minutes=5))
    if revokes:
        browser.press("dialog[open] label")
    browser.press("dialog[open] button", "Cancel the task")
    browser.shows(".notice", ["The task is cancelled, but it had started and may still finish."])
    assert browser.texts(".summary .state") == ["cancelled" if revokes else "leased"]


def test_a_running_task_shows_its_cancel(browser, visit, client):
    lease = start(client, "marked", "a")
    with pytest.raises(TaskLeased):
        client.cancel("marked", "a")
    visit("topic?name=marked&view=leased")
    assert browser.texts("tbody .badge") == ["cancelled"]
    assert browser.texts("tbody td.number")[0].removeprefix("attempt ") == "1"
    browser.press("tbody th a")
    browser.shows(".summary .badge", ["cancelled"])
    assert "Attempt\n1" in browser.texts(".facts div")
    client.nack(lease, error="failed")
    browser.shows(".summary .state", ["cancelled"])
    assert browser.texts(".summary .badge") == []


def test_a_series_shows_its_rule_and_that_a_cancel_ends_it(browser, visit, client, site):
    app = App(topic="series", address=site[3], access=Access(token=site[2]["all"]))

    @app.task
    def digest() -> None: ...

    with closing(app):
        digest.options(task_id="a", every=HOUR, delay=HOUR).enqueue()
    client.reschedule("series", "a")
    visit("task?topic=series&id=a")
    assert browser.texts(".schedule code") == ["every 1h"]
    client.retrieve("series", wait=timedelta(seconds=20), lease=timedelta(minutes=5))
    browser.shows(".summary .state", ["leased"])
    assert "Attempt\n1" in browser.texts(".facts div"), "the worker applies the limit"
    browser.press("button", "Cancel…")
    assert "This ends the series" in browser.texts("dialog[open]")[0]


def test_only_the_actions_of_the_token_are_offered(browser, visit, client):
    bury(client, "roles", {"dead": (b"", "failed")})
    client.enqueue("roles", task_id="a", key="k", delay=HOUR)
    pages = {
        "task?topic=roles&id=a": ["Reschedule…", "Cancel…"],
        "task?topic=roles&id=dead": [],
        "topic?name=roles&key=k": ["Cancel all…"],
        "topic?name=roles&view=dead": [],
        "topic?name=roles&view=settings": [],
        "dead/summary?topic=roles&error=failed": [],
    }
    for scope in ("read", "read,produce"):
        for page, offered in pages.items():
            visit(page, scope)
            expected = offered if "produce" in scope else []
            assert browser.texts("main [data-open], main [type=checkbox]") == expected, page
