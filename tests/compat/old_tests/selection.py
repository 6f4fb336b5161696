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


CHANGES: tuple[Change, ...] = ()
