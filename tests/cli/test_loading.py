"""A command loads only its own code."""

import gc
import subprocess
import sys
from pathlib import Path

import pytest

from ddq.cli.app import parser
from ddq.cli.commands import COMMANDS
from tests.cli.conftest import TIMEOUT_S

DDQ = Path(sys.executable).with_name("ddq")


def modules_after(code):
    program = f"import sys; {code}; print(); print(*sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", program], text=True)
    return set(output.splitlines()[-1].split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [(["--version"], set()), (["--help"], set()), (["get", "--help"], {"ddq.cli.tasks"})],
)
def test_only_the_chosen_command_is_imported(arguments, expected):
    loaded = modules_after(f"from ddq.cli import main; main({arguments})")
    commands = {f"ddq.cli.{entry.target.partition(':')[0]}" for entry in COMMANDS.values()}
    assert loaded & commands == expected


@pytest.mark.slow
def test_no_command_and_no_library_imports_prometheus_before_it_runs():
    code = "import ddq.app, ddq.cli.work_process; ddq.cli.parser()"
    assert "prometheus_client" not in modules_after(code)


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 15), reason="__lazy_modules__ is new in Python 3.15")
@pytest.mark.parametrize(
    ("code", "unneeded"),
    [
        ("from ddq.cli import main; main(['--help'])", "asyncio grpc ddq.client ddq.config"),
        ("from ddq.cli import parser; parser(['enqueue'])", "rich.console ddq.client.topic_types"),
        ("from ddq.cli import parser; parser(['list'])", "ddq.client.topic_types ddq.worker"),
        ("from ddq.app import App; App('a')", "ddq.client.topic_types ddq.client.worker_types"),
    ],
)
def test_what_is_not_needed_is_not_imported(code, unneeded):
    assert not modules_after(code) & {*unneeded.split(), "ddq.server", "ddq.store"}


def test_the_table_repeats_the_first_line_of_each_help():
    lines = {name: each.help.partition("\n")[0] for name, each in parser().commands.items()}
    assert {name: entry.summary for name, entry in COMMANDS.items()} == lines


@pytest.mark.slow
def test_the_program_collects_garbage_after_it_has_loaded():
    code = "import gc, ddq.cli; sys.argv = ['ddq']; ddq.cli.parser(['get']); "
    assert modules_after(code + "assert gc.isenabled() and gc.get_freeze_count()")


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
    assert parser(["get"]) is parser(["get"])


def test_a_mistyped_command_gets_a_suggestion(cli):
    assert "Did you mean 'enqueue'" in cli("enqeue").err


def test_a_program_that_calls_main_keeps_its_garbage_collection(cli):
    cli.ok("topics", "create", "--help")
    assert gc.get_freeze_count() == 0
