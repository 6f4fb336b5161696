"""A pytest plugin that divides the tests into quick, slow and long ones.

A test is slow if it is marked so, or if slow.txt lists its file or folder. A quick test fails if it
starts a Python program, such as ddq, or a Sentinel or Cluster node. Fixtures of the whole session
may start them.

A test is long if it is marked `long` or `search`, or if long.txt lists it. A long test is slow too.
"""

import os
import re
import sys
from pathlib import Path, PurePosixPath

import pytest

from ddq.base.child import launched


def _read_list(name):
    lines = (line.strip() for line in Path(__file__).with_name(name).read_text().splitlines())
    return frozenset(line.rstrip("/") for line in lines if line and not line.startswith("#"))


SLOW, LONG = _read_list("slow.txt"), _read_list("long.txt")
QUICK = "not slow and not root"
"""The selection of `make test`."""
_PYTHON = re.compile(r"python[\d.]*|ddq")
_NODE = re.compile(r"\w+-sentinel|--sentinel|--cluster-enabled|node\.conf")
_WRAPPERS = frozenset({"env", "exec", "nice", "setpriv", "timeout", "unshare"})

_started: list[str] = []
"""The costly programs that the current test has started."""


def selectors(nodeid):
    """Return each line that would list a test: its name without parameters, file and folders."""
    file = PurePosixPath(nodeid.partition("::")[0])
    return {nodeid.partition("[")[0], str(file), *map(str, file.parents)}


def pytest_configure():
    sys.addaudithook(_note_start)


def _note_start(event, arguments):
    if event == "os.system":
        words = os.fsdecode(arguments[0]).split()
    elif event == "subprocess.Popen":
        words = [os.fsdecode(word) for word in arguments[1]]
    else:
        return
    if words[1:4] == launched([])[1:4]:
        words = words[len(launched([])) :]
    if words[:2] == ["/bin/sh", "-c"]:
        words = words[2].split()
    names = [word.rpartition("/")[2] for word in words]
    programs = names if _WRAPPERS.intersection(names[:1]) else names[:1]
    # Without site-packages, Python cannot load ddq, and starts quickly.
    is_python = any(map(_PYTHON.fullmatch, programs)) and "-S" not in names
    if is_python or any(map(_NODE.fullmatch, names)):
        _started.append(words[0])


def pytest_ignore_collect(collection_path, config):
    """Spare `make test` the import of files and folders that have only slow tests."""
    if config.option.markexpr != QUICK:
        return None
    return os.path.relpath(collection_path, config.rootpath) in SLOW or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Mark the tests of the two lists, and skip those that need root without it."""
    for item in items:
        names = selectors(item.nodeid)
        if LONG & names or item.get_closest_marker("search"):
            item.add_marker(pytest.mark.long)
        if SLOW & names or item.get_closest_marker("long"):
            item.add_marker(pytest.mark.slow)
        if item.get_closest_marker("root") and os.geteuid() != 0:
            item.add_marker(pytest.mark.skip(reason="needs root: make test-root"))


def pytest_terminal_summary(terminalreporter, exitstatus, config):
    if config.option.markexpr == QUICK and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line(
            "No quick test matches; try `make test-slow` with the same ARGS."
        )


def pytest_runtest_logstart():
    _started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    count = len(_started)
    try:
        return (yield)
    finally:
        if fixturedef.scope == "session":
            del _started[count:]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    if _started and _is_quick(item):
        pytest.fail(
            f"a quick test started its own processes ({len(_started)}, such as {_started[0]}); "
            f"add @pytest.mark.slow to {item.nodeid.partition('[')[0]}\n"
            "If a fixture of the module starts them, list the file in tests/slow.txt instead.",
            pytrace=False,
        )
    return result


def _is_quick(item):
    has_own_target = set(item.nodeid.split("/")[1:2]) & set(item.config.getini("norecursedirs"))
    return not (has_own_target or any(map(item.get_closest_marker, ("slow", "root"))))
