"""The old tests that run, and the exceptions to the rule that all of them pass."""

from dataclasses import dataclass

RELEASE = "ed49891f"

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


_OPTIONS = "tests/service/test_task_options.py"
_HELP = "tests/cli/test_help.py"
_COMMANDS_WITH_NEW_FLAGS = (
    "dev", "serve", "scheduler", "enqueue", "get", "config check", "config show", "store check",
    "store backup", "store restore", "store clear-restore", "store accept-rollback",
    "store reset-clock", "store upgrade",
)  # fmt: skip

CHANGES: tuple[Change, ...] = (
    Change(
        f"{_OPTIONS}::test_every_field_has_a_case_and_every_option_is_declared_everywhere",
        "The test lists the fields of TaskSpec, which has gained the optional key_limit.",
        ((_OPTIONS, "assert FIELDS.keys() == ", "assert {*FIELDS, 'key_limit'} == "),),
    ),
    *(
        Change(
            f"{_HELP}::test_the_reference_agrees_with_the_help[{command}]",
            "The old reference lacks --key-limit, --wait and --result-budget-bytes, and has "
            "shorter descriptions of --lines and --raw. Every old option remains.",
            (
                (_HELP, "helped.keys() == reference.keys()", "helped.keys() >= reference.keys()"),
                (
                    _HELP,
                    "description in reference[name]",
                    (
                        'name in ("--lines", "--raw") or '
                        "description in reference.get(name, description)"
                    ),
                ),
            ),
        )
        for command in _COMMANDS_WITH_NEW_FLAGS
    ),
)
