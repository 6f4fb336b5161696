"""The program accepts what `make chaos-COMMAND` passes to it."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest
from typer.main import get_command

from chaos.cli.app import app, main

COMMANDS = get_command(app).commands
PROCEDURES = ["rolling", "upgrade", "migrate", "latency", "failures"]
ARGUMENTS = {"run": "SCENARIO=api-killed", "replay": "RUN=folder", "shrink": "RUN=folder"}


def recipe(*words):
    command = ["make", "--dry-run", "--assume-old=.venv/bootstrap.json", *words]
    root = Path(__file__).parents[3]
    # Without the variables of a make that runs the tests.
    return subprocess.check_output(command, cwd=root, env={"PATH": os.environ["PATH"]}, text=True)


def arguments(text):
    return shlex.split(text.replace("\\\n", " ").partition("python -m chaos ")[2].splitlines()[0])


@pytest.mark.parametrize("cluster", ["process", "docker"])
@pytest.mark.parametrize("name", COMMANDS)
def test_every_target_accepts_a_seed_and_a_cluster(name, cluster):
    text = recipe(f"chaos-{name}", "SEED=7", f"CLUSTER={cluster}", *ARGUMENTS.get(name, "").split())
    called, *rest = arguments(text)
    assert called == name
    given = COMMANDS[name].make_context(name, rest).params
    assert given.get("seed", 7) in (7, [7])
    if name in PROCEDURES:
        assert "tools/image.sh" not in text


@pytest.mark.parametrize("name", PROCEDURES)
def test_a_procedure_uses_its_seed_and_prints_a_command_that_repeats_it(name, monkeypatch, capsys):
    plans = []
    monkeypatch.setattr("chaos.cli.maintenance.run_procedure", lambda _, p, __: plans.append(p))
    assert main([name, "--seed=7", "--cluster=docker"]) == 0
    assert "does not run in containers" in capsys.readouterr().out
    (plan,) = plans
    assert (plan.seed, plan.cluster) == (7, "process")
    assert main(arguments(plan.command)) == 0
    assert plans == [plan, plan]
    assert main([name, "--cluster=podman"]) == 3


def test_plain_make_chaos_is_the_short_set():
    called, *rest = arguments(recipe("chaos", "SEED=7", "RATE=20", "DURABILITY=all", "FSYNC=1"))
    assert called == "short"
    assert COMMANDS[called].make_context(called, rest).params["seed"] == 7
