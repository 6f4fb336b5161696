"""A flag that is given twice takes both values, is overridden, or is rejected."""

import pytest

from ddq.cli.app import parser
from ddq.cli.common.exits import UsageError

SELECTORS = {"--certificate", "--exec", "--expected-revision", "--id", "--key", "--state"}
VALUES = {
    "DURATION": ("1s", "2s"),
    "SIZE": ("1GiB", "2GiB"),
    "TIME": ("2030-01-01T00:00Z", "2031-01-01T00:00Z"),
    "HOST:PORT": ("127.0.0.1:1", "127.0.0.1:2"),
}


def commands():
    found = [("ddq", parser())]
    for name, command in found:
        found += [(f"{name} {n}", c) for n, c in getattr(command, "commands", {}).items()]
    return [(name, command) for name, command in found if not hasattr(command, "commands")]


def values(parameter):
    return (parameter.type_descriptor.choices or VALUES.get(parameter.metavar, ("1", "2")))[:2]


def parsed(command, option, *given):
    arguments = []
    for each in command.params:
        if each.required and each is not option:
            arguments += [*each.opts[: each.param_type_name == "option"], values(each)[0]]
    for at, value in enumerate(given):
        arguments += [option.opts[at % len(option.opts)], value]
    return command.make_context("ddq", arguments).params[option.name]


def test_no_flag_of_any_command_drops_a_selection(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for name in "12":
        (tmp_path / name).touch()
    rejected, overridden = set(), set()
    for name, command in commands():
        for option in command.params:
            if option.param_type_name != "option" or option.is_flag:
                continue
            flag, (first, last) = max(option.opts, key=len), values(option)
            if option.rich_help_panel == "Settings" and flag in overridden:
                continue  # one function makes these flags for every command
            if option.metavar == "FOLDER":
                first, last = "a", "b"
            if option.multiple:
                assert len(parsed(command, option, first, last)) == 2, (name, flag)
                continue
            alone = parsed(command, option, last, last)
            assert capsys.readouterr().err == ""
            try:
                assert parsed(command, option, first, last) == alone, (name, flag)
            except UsageError:
                rejected.add(flag)
                assert not option.envvar, (name, flag)
            else:
                overridden.add(flag)
                assert (flag in capsys.readouterr().err) or option.envvar, (name, flag)
    assert rejected >= SELECTORS
    assert not overridden & SELECTORS
    assert overridden >= {"--address", "--log-level", "--delay", "--timeout", "--max-attempts"}


def test_cancel_takes_every_key(live, topic):
    for key in "abc":
        live.ok("enqueue", topic, "x", "--key", key, "--delay", "1h")
    ran = live.ok("cancel", topic, "--key", "a", "--key", "b", "--key", "a", "--json")
    assert [(each["key"], each["cancelled"]) for each in ran.documents] == [("a", 1), ("b", 1)]
    assert [each["key"] for each in live.ok("list", topic, "--json").documents] == ["c"]


def test_two_ids_enqueue_nothing(live, topic):
    ran = live("enqueue", topic, "x", "--id", "a", "--id=b")
    assert (ran.status, "--id takes one value, but is given 'a' and 'b'" in ran.err) == (2, True)
    assert live("topics", "get", topic).status == 3


@pytest.mark.parametrize(
    "flags", [("-s", "dead", "--state", "DEAD"), ("-s", "dead", "--key", "-s")]
)
def test_one_value_in_two_spellings_and_a_value_like_a_flag_are_no_repeat(live, topic, flags):
    live.ok("topics", "create", topic)
    live.ok("list", topic, *flags)


def test_a_later_address_overrides_silently(live):
    assert live.ok("topics", "list", "-a", "127.0.0.1:1", "--address", live.address).err == ""
