"""The old tests that run, and the exceptions to the rule that all of them pass."""

from dataclasses import dataclass

RELEASE = "0d9d3b04"

# tests/app also covers ddq.testing, and tests/client the worker.
PYTHON_TESTS = (
    "tests/app",
    "tests/cli",
    "tests/client",
    "tests/worker",
    "tests/service/test_address_list.py",
    "tests/service/test_python_page.py",
    "tests/service/test_stream_client.py",
    "tests/service/test_task_options.py",
    "tests/service/test_tracing.py",
    "tests/service/test_two_leases_of_one_id.py",
    "tests/service/test_worker_stream.py",
    "tests/service/test_worker_topics.py",
    "tests/service/test_workers.py",
)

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


_HELP = "tests/cli/test_help.py"
_COMMANDS_WITH_TERMS = (
    "node",
    "cold-start status",
    "cold-start elect",
    "terms status",
    "terms enable",
    "terms disable",
)

CHANGES: tuple[Change, ...] = (
    Change(
        "tests/app/test_on_commit.py::test_failures_and_batches_of_commits",
        "A taken id at a commit is only logged, as in 0.5.0: a retry repeats the transaction.",
        (
            ("tests/app/commit_cases.py", "Verdict.NACKED", "Verdict.ACKED"),
            ("tests/app/commit_cases.py", '"TaskIdConflict" in', '"TaskIdConflict" not in'),
        ),
    ),
    *(
        Change(
            f"{_HELP}::test_the_reference_agrees_with_the_help[{command}]",
            "The old reference lacks the commands and options of terms, and describes --peers "
            "without them. Every old option remains.",
            (
                (_HELP, "helped.keys() == reference.keys()", "helped.keys() >= reference.keys()"),
                (
                    _HELP,
                    "description in reference[name]",
                    'name == "--peers" or description in reference.get(name, description)',
                ),
            ),
        )
        for command in _COMMANDS_WITH_TERMS
    ),
)
