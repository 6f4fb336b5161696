"""--help is short, --help-all is complete, and docs/reference/cli.md agrees with both."""

import re

import pytest

from ddq.cli.app import parser
from ddq.cli.common.help import COMMON
from tools.repo import ROOT


def leaves(command, path=()):
    if not hasattr(command, "commands"):
        yield " ".join(path), command
        return
    for name, inner in command.commands.items():
        yield from leaves(inner, (*path, name))


PROGRAM = parser()
COMMANDS = dict(leaves(PROGRAM))
FLAG = r"--[a-z][a-z0-9-]*"


@pytest.fixture
def shown(capsys, monkeypatch):
    def run(path, flag, columns=1_000):
        monkeypatch.setenv("COLUMNS", str(columns))
        assert PROGRAM.main([*path.split(), flag], prog_name="ddq", standalone_mode=False) == 0
        return capsys.readouterr().out

    return run


def rows(text):
    """The rows of a wide help page: name -> description, without its notes."""
    found = re.findall(
        r"^│ (\S.*?)  +(\S.*?)(?: \[(?:required|default|env).*\])? *│$", text, re.MULTILINE
    )
    return {name.rstrip(","): description for name, description in found}


def section(page, heading):
    text = (ROOT / "docs/reference" / page).read_text()
    return text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def documented(path):
    """The table rows that the reference gives for a command: first cell -> whole row."""
    own = section("cli.md", f"ddq {path}")
    lines = own.splitlines()
    for flag in re.findall(FLAG, own.partition("[Shared options]")[2]):
        shared = section("cli.md", "Shared options").splitlines()
        lines += [line for line in shared if re.match(rf"\| `(-\w, )?{flag}[ `]", line)]
    if "(settings.md" in own:
        lines += section("settings.md", "Servers and schedulers").splitlines()
    plain = [re.sub(r"[`\\]", "", line) for line in lines if line.startswith("| `")]
    return {line.split(" | ")[0].removeprefix("| "): line for line in plain}


def first_name(cell):
    return (re.findall(FLAG, cell) or [cell])[0]


@pytest.mark.parametrize("path", COMMANDS)
def test_the_reference_agrees_with_the_help(shown, path):
    text = shown(path, "--help-all")
    helped = {first_name(name): description for name, description in rows(text).items()}
    reference = {first_name(name): row for name, row in documented(path).items()}
    assert helped.keys() == reference.keys()
    assert len(helped) == sum(not each.hidden for each in COMMANDS[path].params)
    for name, description in helped.items():
        assert description in reference[name]
    assert not re.search(r"<\w.*>", text), "a Python type is shown"


@pytest.mark.parametrize("path", COMMANDS)
def test_the_short_help_is_short_and_points_to_the_rest(shown, path):
    text = shown(path, "--help", columns=80)
    flags = set(re.findall(rf"^│ (?:-\w, )?({FLAG})", text, re.MULTILINE))
    options = [
        each
        for each in COMMANDS[path].params
        if each.param_type_name == "option" and not each.hidden
    ]
    omitted = [each for each in options if flags.isdisjoint(each.opts)]
    assert len(options) - len(omitted) <= 16
    assert text.count("\n") <= 80
    assert not any(each.required or each.name in COMMON.get(path, ()) for each in omitted)
    assert (f"--help-all for {len(omitted)} more" in text) == bool(omitted)


@pytest.mark.parametrize("group", sorted({path.rpartition(" ")[0] for path in COMMANDS}))
def test_a_group_lists_its_commands(shown, group):
    text = shown(group, "--help")
    inner = {path.rpartition(" ")[2] for path in COMMANDS if path.rpartition(" ")[0] == group}
    assert inner <= rows(text).keys()
    assert "<bool>" not in text


def test_the_common_settings_exist():
    for path, names in COMMON.items():
        assert set(names) <= {each.name for each in COMMANDS[path].params}


def test_values_choices_and_defaults_are_readable(shown):
    text = " ".join(shown("dev", "--help-all").split())
    assert "--log-level LEVEL" in text
    assert "One of: debug, info, warning, error. [default: warning; env: DDQ_LOG_LEVEL]" in text
    assert "--drain-ms MS" in text
    assert "--connections-max-count N" in text
    assert "[default: 128MiB; env: DDQ_STORE_QUEUE_MAX_BYTES]" in text
    assert "Usage: ddq enqueue [OPTIONS] TOPIC [PAYLOAD]" in shown("enqueue", "-h")
