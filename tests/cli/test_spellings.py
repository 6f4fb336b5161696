"""Settings as people write them: a tilde, a unit, any letter case, numbers and arrays in TOML."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path

import pytest
import typer
from typer.core import TyperCommand

from ddq.base import paths
from ddq.base.config_loader import load, load_file
from ddq.base.sizes import parse_size
from ddq.cli.app import parser
from ddq.client import Access
from ddq.config import ConfigurationError, Kind, setting_specs, variable
from ddq.store.topology import parse_store_url
from tests.cli.conftest import serving


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in ("home", "here"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "here")
    paths._warn_once.cache_clear()
    return tmp_path / "home"


def shown(cli, monkeypatch, source, texts):
    """The values of settings that come from one source."""
    flags = []
    if source == "flag":
        flags = [f"--{name.replace('_', '-')}={text}" for name, text in texts.items()]
    elif source == "environment":
        for name, text in texts.items():
            monkeypatch.setenv(variable(name), text)
    else:
        lines = [f"{name} = {text!r}" for name, text in texts.items()]
        (Path.home() / "ddq.toml").write_text("\n".join(lines))
        flags = ["--config=~/ddq.toml"]
    (values,) = cli.ok("config", "show", "--json", *flags).documents
    return [values[name]["value"] for name in texts]


def options():
    """Every option and argument of every command."""
    commands = [("ddq", parser())]
    for name, command in commands:
        commands += [(f"{name} {n}", c) for n, c in getattr(command, "commands", {}).items()]
        yield from ((name, each) for each in command.params)


def parsed(option, text):
    context = typer.Context(TyperCommand("ddq"))
    value = option.process_value(context, [text] if option.multiple else text)
    return value[0] if option.multiple else value


@pytest.mark.parametrize("source", ["flag", "environment", "file"])
def test_each_source_takes_tildes_units_and_any_case(cli, monkeypatch, home, source):
    texts = {
        "access_file": "~/access",
        "store_queue_max_bytes": "10MB",
        "calls_running_max_bytes": "1.5 gib",
        "durability": "ALL",
    }
    assert shown(cli, monkeypatch, source, texts) == [f"{home}/access", 10**7, 3 * 2**29, "all"]


@pytest.mark.parametrize(
    ("name", "toml", "expected"),
    [
        ("data_nodes", "3", "3"),
        ("data_nodes", '["a:1", "b:2"]', "a:1,b:2"),
        ("node_sentinels", '["a:1", "b:2"]', "a:1,b:2"),
        ("store_address_map", '["a=b", "c=d"]', "a=b,c=d"),
        ("store_address_map", '{ "a:1" = "b:2" }', "a:1=b:2"),
        ("node_master_name", "7", "7"),
        ("log_level", '"Debug"', "debug"),
    ],
)
def test_a_file_takes_numbers_and_arrays(home, name, toml, expected):
    file = Path("ddq.toml")
    file.write_text(f"{name} = {toml}")
    assert load(file=file).value(name) == load_file(file)[name] == expected


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("data_nodes = [1, 2]", "an array of strings"),
        ("data_nodes = true", "an array of strings"),
        ('store_queue_max_bytes = "10 apples"', "such as 500kB"),
        ('store_queue_max_bytes = "1TB"', "at most"),
        ('data = "~no-such-user/queue"', "unknown user"),
    ],
)
def test_a_wrong_value_is_named_with_its_remedy(home, line, remedy):
    Path("ddq.toml").write_text(line)
    with pytest.raises(ConfigurationError, match=f"{line.split(maxsplit=1)[0]} .*{remedy}"):
        load(file=Path("ddq.toml"))


def test_every_setting_that_names_a_file_expands_the_tilde(cli, monkeypatch, home):
    names = [
        name
        for name, spec in setting_specs().items()
        if spec.metadata["doc"].startswith(("file ", "folder ", "program "))
    ]
    assert len(names) >= 13
    for name in names:
        assert setting_specs()[name].metadata["kind"] in {Kind.PATH, Kind.DATA_FOLDER}, name
        monkeypatch.setenv(variable(name), "~/x")
    (values,) = cli.ok("config", "show", "--json").documents
    assert {values[name]["value"] for name in names} == {f"{home}/x"}


def test_every_flag_for_a_path_a_size_or_a_choice_takes_its_spellings(home):
    (home / "x").touch()
    seen = set()
    for command, option in options():
        if option.metavar in {"FILE", "FOLDER", "PATH", "PROGRAM"} and not option.is_eager:
            assert str(parsed(option, "~/x")) == f"{home}/x", (command, option.name)
            seen.add("path")
        elif option.name.endswith("bytes"):
            assert parsed(option, "2KiB") == 2_048, (command, option.name)
            seen.add("size")
        elif choices := option.type_descriptor.choices:
            assert parsed(option, choices[0].upper()) == choices[0], (command, option.name)
            seen.add("choice")
    assert seen == {"path", "size", "choice"}


def test_choices_and_sizes_of_commands(live, topic):
    live.ok("topics", "create", topic, "--max-bytes", "10MB", "--durability", "QUORUM")
    assert "10000000" in live.ok("topics", "get", topic, "--json").out
    live.ok("enqueue", topic, "x", "--delay", "1h", "--on-conflict", "Fail")
    assert len(live.ok("list", topic, "--state", "SCHEDULED", "--json").documents) == 1


@pytest.mark.parametrize(
    ("text", "size"),
    [("0", 0), ("1_000", 1_000), ("7 B", 7), ("5k", 5_000), ("2Mi", 2**21), ("0.5kB", 500)],
)
def test_sizes(text, size):
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "MB", "-1", "0.5", "0.0001kB", "1,5MB", "1iB", "10 Mbit"])
def test_texts_that_are_no_sizes(text):
    with pytest.raises(ValueError, match="invalid size"):
        parse_size(text)


def test_urls_of_stores(home):
    for url in ("embedded:~/x", "EMBEDDED://~/x", "unix://~/x", "unix:~/x"):
        assert parse_store_url(url).path == home / "x"
    assert parse_store_url("embedded:./~/x").path == Path.cwd() / "~" / "x"
    files = ("ca_file", "cert_file", "key_file", "password_file", "sentinel_password_file")
    query = "&".join(f"{name}=~/x" for name in files)
    url = parse_store_url(f"Sentinel://localhost/m?sentinel_tls=True&check_hostname=FALSE&{query}")
    assert str(url).count(f"{home}/x") == len(files)
    assert (url.sentinel_access.tls, url.access.check_hostname) == (True, False)


def test_a_clients_token_file(home):
    (home / "token").write_text("secret")
    metadata = Access(token_file="~/token").metadata("127.0.0.1:1", encrypted=False)
    assert metadata() == (("authorization", "Bearer secret"),)


def test_a_file_in_a_folder_named_tilde_is_still_found(home):
    Path("./~").mkdir()
    Path("./~/token").touch()
    assert paths.expand_path("~/token") == str(Path.cwd() / "~" / "token")


def test_a_store_in_a_folder_named_tilde_is_used_until_it_is_moved_as_advised(home, caplog):
    literal = Path.cwd() / "~" / "my queue" / "data"
    (literal / "appendonlydir").mkdir(parents=True)
    node_data = next(o for c, o in options() if (c, o.name) == ("ddq node", "data"))
    assert parsed(node_data, "~/my queue/data") == literal
    assert parse_store_url("embedded:~/my queue/data").path == literal
    (warning,) = caplog.messages
    assert shlex.quote(str(literal)) in warning
    subprocess.run(["sh", "-c", warning.partition("run: ")[2]], check=True)
    moved = parse_store_url("embedded:~/my queue/data").path
    assert moved == home / "my queue" / "data"
    assert (moved / "appendonlydir").is_dir()


@pytest.mark.slow
def test_dev_keeps_the_tasks_of_a_folder_named_tilde(cli, home):
    with serving(Path.cwd() / "~" / "queue") as (address, _):
        cli.ok("enqueue", "jobs", "x", "--id", "kept", "-a", address)
    with serving(Path("~/queue")) as (address, process):
        cli.ok("get", "jobs", "kept", "-a", address)
        assert str(Path.cwd() / "~" / "queue").encode() in process.stderr.readline()
    assert not (home / "queue").exists()
