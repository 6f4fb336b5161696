"""A command loads only its own code, and the Typer still offers every command."""

import gc
import subprocess
import sys
from pathlib import Path

import pytest
import typer
from typer.core import TyperGroup
from typer.testing import CliRunner

from ddq.cli import app, topics
from ddq.cli.commands import COMMANDS, LazyTyper, get_command
from tests.cli.conftest import TIMEOUT_S

DDQ = Path(sys.executable).with_name("ddq")


def modules_after(code):
    program = f"import sys; {code}; print(); print(*sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", program], text=True)
    return set(output.splitlines()[-1].split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "expected"), [(["--version"], set()), (["get", "--help"], {"ddq.cli.tasks"})]
)
def test_only_the_chosen_command_is_imported(arguments, expected):
    loaded = modules_after(f"from ddq.cli import main; main({arguments})")
    commands = {f"ddq.cli.{entry.target.partition(':')[0]}" for entry in COMMANDS.values()}
    assert loaded & commands == expected


@pytest.mark.slow
def test_no_command_and_no_library_imports_prometheus_before_it_runs():
    code = "import ddq.app, ddq.cli.work_process; ddq.cli.main(['--help'])"
    assert "prometheus_client" not in modules_after(code)


SHOP = """
import os
os.environ["PROMETHEUS_MULTIPROC_DIR"] = os.getcwd()
from ddq.app import App
from prometheus_client import Counter

Counter("starts", "Starts").inc()
app = App("loading")
"""


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--processes", "1"]], ids=["alone", "child"])
def test_an_application_chooses_the_mode_of_prometheus(flags, live, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    command = [DDQ, "work", "shop:app", "--until-idle", "10ms", *flags]
    subprocess.run(command, cwd=tmp_path, timeout=TIMEOUT_S, check=True)
    assert len(list(tmp_path.glob("counter_*.db"))) == 1


def test_a_command_is_built_once():
    assert get_command(app.loaded_for(["get"])) is get_command(app.loaded_for(["get"]))


def test_the_typer_is_complete_and_in_order_after_one_command_was_loaded():
    fresh = LazyTyper()
    fresh.loaded_for(["stats"])
    assert [each.name for each in fresh.registered_commands + fresh.registered_groups] == [
        *COMMANDS
    ]


def test_a_program_can_add_a_command_after_a_first_run(cli, monkeypatch):
    cli.ok("topics", "--help")
    monkeypatch.setattr(topics.app, "registered_commands", [*topics.app.registered_commands])
    topics.app.command("own")(lambda: print("ran"))
    assert cli.ok("topics", "own").out == "ran\n"


def test_a_mistyped_command_gets_a_suggestion(cli):
    assert "Did you mean 'enqueue'" in cli("enqeue").err


def test_another_program_can_embed_the_commands_and_keeps_its_garbage_collection():
    outer = typer.Typer()
    outer.add_typer(app, name="queue", cls=TyperGroup)
    result = CliRunner().invoke(outer, ["queue", "topics", "create", "--help"])
    assert "--shards" in result.output
    assert gc.get_freeze_count() == 0
