"""The old tests that run, and the exceptions to the rule that all of them pass."""

from dataclasses import dataclass

RELEASE = "81ad0c33"

# tests/app also covers ddq.testing.
PYTHON_TESTS = (
    "tests/app",
    "tests/cli",
    "tests/client",
    "tests/worker",
    "tests/service/test_address_list.py",
    "tests/docs/test_python_page.py",
    "tests/service/test_stream_client.py",
    "tests/service/test_task_options.py",
    "tests/service/test_tracing.py",
    "tests/service/test_two_leases_of_one_id.py",
    "tests/service/test_workers.py",
)

DJANGO_TESTS = ("tests/django_tasks",)
CELERY_TESTS = ("tests/celery_broker", "tests/celery_ecosystem")

SUITES = {
    "python": PYTHON_TESTS,
    "outbox": ("tests/outbox",),
    "django": DJANGO_TESTS,
    "celery": CELERY_TESTS,
    "go": ("go",),
    "typescript": ("typescript",),
}

# Python files that are not run, with the reason.
LEFT_OUT = {
    "tests/worker/test_model.py": "Its random simulations take too long, and it fails for every "
    "new worker option. The other files of tests/worker run the same model on fixed examples.",
}


@dataclass(frozen=True)
class Change:
    """An old test that must fail with this checkout.

    Attributes:
        test: the test's name, as the report of its failure prints it.
        reason: why the failure breaks no working program.
        edits: (file, old text, new text). The test must pass after these edits, so that its other
            assertions still count. Give none only if nothing of the test applies any more.
    """

    test: str
    reason: str
    edits: tuple[tuple[str, str, str], ...] = ()


_FLASK = "tests/app/test_flask_lost_work.py"
_PUBLISHING = "tests/celery_broker/test_publishing.py"
_OUTAGES = "tests/celery_broker/test_outages.py"

# (file, old text, new text): faults of the old tests that today's Python or Node's types reject,
# whichever version of ddq they test. These edits precede every run, and change no assertion.
REPAIRS = (
    # The test leaves a database open.
    (
        _FLASK,
        "seen, verdicts =",
        'shop.web.teardown_appcontext(lambda _: "db" in g and g.db.close())\n    seen, verdicts =',
    ),
    # The test itself connects to a locked SQLite file. Today's copy pauses the lock for that.
    (
        "tests/outbox/test_django.py",
        "    connection.ensure_connection()\nif",
        '    connection.vendor == "sqlite" or connection.ensure_connection()\nif',
    ),
    # asyncio chooses by platform at its first loop.
    (
        "tests/support/windows.py",
        "(windows := act_as_windows())",
        "import asyncio; asyncio.new_event_loop().close()\n(windows := act_as_windows())",
    ),
    # An asyncio server waits for its connections when it closes, here for a minute.
    (
        "tests/client/test_network.py",
        "with contextlib.closing(writer):",
        (
            "self._served.add(asyncio.current_task())\n        "
            "with contextlib.closing(writer), contextlib.suppress(asyncio.CancelledError):"
        ),
    ),
    # A certificate can have several common names.
    ("clients/typescript/test/connection.test.ts", "names: string[]", "names: unknown[]"),
)

CHANGES: tuple[Change, ...] = (
    *(
        Change(
            f"{_FLASK}::test_a_task_fails_if_another_discards_its_write[{write}-{end}]",
            "A task opens this session, so ddq does not judge it. The edit opens it at import.",
            (
                (_FLASK, 'g.sessions["default"] = orm.Session(engine)', 'g.sessions["default"]'),
                (
                    _FLASK,
                    "g.sessions, engine = {}, shop.session.get_bind()",
                    'g.sessions = {"default": orm.Session(shop.session.get_bind())}',
                ),
            ),
        )
        for write in ("row", "statement")
        for end in ("rollback", "close")
    ),
    Change(
        f"{_FLASK}::test_a_retry_is_not_acked_on_the_failed_attempts_changes_in_another_session",
        "The second task only reads the shared session, as a correct task may. ddq cannot tell "
        "whether that task relies on the failed task's changes, and logs a warning.",
        ((_FLASK, "== [ConnectionError, DeadLetter]", "== [ConnectionError]"),),
    ),
    Change(
        f"{_FLASK}::test_a_task_that_saves_a_row_of_the_import_itself_succeeds[merge]",
        "ddq edits no row, so a merge leaves the import's row modified, and the import's query "
        "flushes it. The edit omits that query; --flask-context shared runs the program as it is.",
        ((_FLASK, "query.one().count += 1", "counter.count += 1"),),
    ),
    Change(
        f"{_OUTAGES}::test_tasks_that_start_at_once_share_few_connections",
        "In an outage, a task waits for its ack until its lease ends, which is as long as the test "
        "waits. The edit shortens the lease.",
        (
            (
                _OUTAGES,
                '"150", pool="threads", url=route.url',
                (
                    '"150", pool="threads", url=route.url, '
                    'broker_transport_options={"lease_s": 5, "hung_s": 600}'
                ),
            ),
        ),
    ),
    Change(
        f"{_PUBLISHING}::test_the_advice_for_a_message_that_does_not_fit_helps",
        "The transport compresses this message, and accepts it. The edit sends a message that "
        "does not fit even then.",
        (
            (_PUBLISHING, '"x" * 800_000)', '__import__("os").urandom(900_000).hex())'),
            (_PUBLISHING, "; .*task_compression", "; store the data elsewhere"),
        ),
    ),
    Change(
        f"{_PUBLISHING}::test_a_topic_exchange_reaches_each_matching_queue_of_task_queues",
        "The test patches Celery's current_app in an internal module, which no longer imports it.",
        ((_PUBLISHING, "ddq.celery.transport.current_app", "ddq.celery.publishing.current_app"),),
    ),
)
