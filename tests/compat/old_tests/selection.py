"""The old tests that run, and the exceptions to the rule that all of them pass."""

from dataclasses import dataclass

RELEASE = "844f9fa6"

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


_HELP = "tests/cli/test_help.py"
_PRECEDENCE = "tests/app/test_env_file_precedence.py"
_ARGUMENTS = "tests/app/test_arguments.py"
_RESULTS = "tests/app/test_results.py"
_VARIADIC = "tests/app/test_variadic.py"

_ADVICE = f"{_ARGUMENTS}::test_following_the_advice_of_an_error_helps"
_ACCEPTED_DATES = (
    f"{_ADVICE}[rejected1-annotate it as exactly date-followed1]",
    f"{_ADVICE}[rejected2-or pass a plain str-followed2]",
    f"{_ARGUMENTS}::test_a_bad_value_fails_at_enqueue[Any-value5]",
)
_UNSTORABLE = ("object", "lazy", "wrong type", "nan", "surrogate", "lossy", "exit", "large")
_DROPPED_RESULTS = (
    *(f"test_a_value_that_cannot_be_stored_is_dropped[{each}]" for each in _UNSTORABLE),
    *(f"test_the_warning_names_the_actual_cause[{each}]" for each in ("wrong type", "large")),
)
_IGNORE = 'pytestmark = pytest.mark.filterwarnings("ignore:.*result was dropped:RuntimeWarning")'

CHANGES: tuple[Change, ...] = (
    *(Change(test, "A date under Any is accepted.") for test in _ACCEPTED_DATES),
    Change(
        f"{_VARIADIC}::test_a_value_that_cannot_arrive_is_rejected",
        "A date under Any is accepted.",
        ((_VARIADIC, "for value in (DAY, object()", "for value in (object()"),),
    ),
    *(
        Change(
            f"{_RESULTS}::{test}",
            "The test queue warns of a dropped result, and these tests turn warnings into errors.",
            ((_RESULTS, "UNSTORABLE = {", f"{_IGNORE}\nUNSTORABLE = {{"),),
        )
        for test in _DROPPED_RESULTS
    ),
    Change(
        f"{_HELP}::test_the_reference_agrees_with_the_help[work]",
        "The old reference lacks --flask-context. Every old option remains.",
        (
            (_HELP, "helped.keys() == reference.keys()", "helped.keys() >= reference.keys()"),
            (
                _HELP,
                "description in reference[name]",
                "description in reference.get(name, description)",
            ),
        ),
    ),
    Change(
        f"{_PRECEDENCE}::test_the_commands_token_is_replaced_only_with_its_address[loaded0-access0]",
        "A token that the import overwrites is used, as in 0.7.0. The command's token stays if the "
        "server rejects the new token, but this test has no server.",
        ((_PRECEDENCE, '"web"}, Access(token="shell")),', '"web"}, Access(token="web")),'),),
    ),
)
