"""A pytest plugin that hides the variables of CI runners and terminals from the tests.

They change the colours and the width of a command's output, and some name the runner's own files,
such as its step summary. A test that needs such a variable sets it.
"""

import os
import re

import pytest

AMBIENT = re.compile(
    r"(GITHUB|GH|RUNNER|ACTIONS|GITLAB|CI|TTY|_?TYPER|TERM)_\w+"
    r"|CI|BUILD_NUMBER|BUILDKITE|CIRCLECI|TF_BUILD|TEAMCITY_VERSION"
    r"|(FORCE|NO)_COLOR|CLICOLOR(_FORCE)?|(PY|PYTHON|NODE_DISABLE)_COLORS"
    r"|TERM|COLORTERM|COLUMNS|LINES|TERMINAL_WIDTH|UNICODE_VERSION"
)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(args: list[str]) -> None:
    """Remove the variables before Typer, structlog and Hypothesis read them at import."""
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if AMBIENT.fullmatch(name)}
    # In a terminal, readline exports these two to child processes without telling os.environ.
    os.unsetenv("COLUMNS")
    os.unsetenv("LINES")
    # The output of pytest itself still follows the caller's choice.
    if hidden.get("NO_COLOR") or hidden.get("PY_COLORS") == "0" or hidden.get("TERM") == "dumb":
        args.insert(0, "--color=no")
    elif hidden.get("FORCE_COLOR") or hidden.get("PY_COLORS") == "1":
        args.insert(0, "--color=yes")
