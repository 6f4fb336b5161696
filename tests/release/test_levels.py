"""`make check-levels` finds a test that no level runs."""

import subprocess

from tests import levels

SLOW = "import pytest\n@pytest.mark.slow\n"
FILES = {
    ".ci/run": "#!/bin/sh\n[ $2 = full ] && echo make quick || echo 'make slow ARGS=\"-k one\"'",
    "Makefile": "quick:\n\t@python -m pytest -n 2 -m 'not slow'\n"
    "slow:\n\t@python -m pytest -m slow $(ARGS)\n\t@cd clients/go && go test ./...\n",
    "pytest.ini": "[pytest]\ntestpaths = tests\nnorecursedirs = bench\nmarkers = slow",
    "tests/test_a.py": f"{SLOW}def test_one(): pass\ndef test_quick(): pass",
    "clients/go/a_test.go": "",
}
STRAYS = {
    "tests/test_b.py": f"{SLOW}def test_two(): pass",
    "tests/a/bench/test_c.py": "def test_c(): pass",
    "tests/test_f.py": "import pytest\npytest.importorskip('missing')",
    "tests/test_g.py": "def test_g(): pass",
    "pytest.ini": f"{FILES['pytest.ini']}\naddopts = --deselect tests/test_g.py",
    "ddq/test_d.py": "def test_d(): pass",
    "examples/go/e_test.go": "",
}


def check(files, folder):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)
    (folder / ".ci/run").chmod(0o755)
    subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)
    return levels.main(folder)


def test_the_check_passes_if_every_test_runs(tmp_path, capsys):
    assert check(FILES, tmp_path) == 0
    assert capsys.readouterr().out == "3 tests, of which the levels run 3\n"


def test_each_test_outside_the_levels_is_named(tmp_path, capsys):
    assert "no level runs" in check(FILES | STRAYS, tmp_path)
    assert capsys.readouterr().out.splitlines()[1:] == [
        "ddq/test_d.py",
        "examples/go/e_test.go",
        "tests/a/bench/test_c.py::test_c",
        "tests/test_b.py::test_two",
        "tests/test_f.py",
        "tests/test_g.py::test_g",
    ]
