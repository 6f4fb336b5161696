"""An old test runs again if today's test of that name may check something else."""

import shutil

import pytest

from tests.compat.old_tests.unchanged import without_unchanged

TESTS = """
import pytest
from tests.support.cases import CASES, check
from tests.support.app import app
PAGE = read("PAGE.md")

@pytest.fixture
def own(shared): return "own value"
@pytest.fixture(name="renamed")
def _renamed(): return "renamed value"
@app.task
def remind(): return "task value"

def test_plain(): assert 1 == 1
@pytest.mark.parametrize("case", CASES)
def test_cases(case): pass
def test_helper(): check()
def test_fixture(own): pass
def test_renamed(renamed): pass
@pytest.mark.usefixtures("of_root")
def test_marked(): pass
def test_plugged(of_plugin): pass
def test_page(): assert PAGE
def test_table(): read(ROOT / "docs" / "reference" / "table.md")
def test_example(): copy(ROOT / "examples" / "shop")
def test_program(): run(Path(__file__).with_name("program.py"))
def test_worker(): run("ddq", "work", "tests.a.tasks:app")
def test_app(): run(app)
def test_late_import():
    from tests.support import values
class TestGroup:
    def test_method(self, own): assert 2 == 2
"""
FILES = {
    "pyproject.toml": '[tool.pytest.ini_options]\naddopts = ["-p", "tests.plugin"]\n'
    'markers = ["a"]',
    "tests/plugin.py": "def pytest_configure(): 'plugin value'",
    "chaos/eventually.py": "def eventually(): 'wait value'",
    "tests/conftest.py": "from tests.support.fixtures import of_root, automatic\n"
    "pytest_plugins = ['tests.support.plugin']",
    "tests/support/plugin.py": "def of_plugin(): helper()\ndef helper(): 'helper value'\n"
    "def unused(): 'unused value'\ndef pytest_configure(): 'hook value'",
    "tests/a/conftest.py": "@pytest.fixture\ndef shared(): return 'shared value'",
    "tests/a/test_a.py": TESTS,
    "tests/a/test_self.py": "def main(): 'main value'\ndef test_self(): run(PYTHON, __file__)",
    "tests/a/program.py": "print('program value')",
    "tests/a/tasks.py": "def task(): 'task value'",
    "tests/a/unused.py": "A = 'unused value'",
    "tests/support/app.py": "app = App()",
    "tests/support/cases.py": "from tests.support.values import ONE\nCASES = [ONE, 'case value']\n"
    "from chaos.eventually import eventually\n"
    "def check(): eventually('check value')\ndef other(): 'other value'",
    "tests/support/values.py": "ONE = 'one value'\nTWO = 'two value'",
    "tests/support/fixtures.py": "def of_root(): 'root value'",
    "docs/PAGE.md": "page value",
    "docs/reference/table.md": "table value",
    "examples/shop/deep/shop.py": "A = 'shop value'",
    "clients/go/a_test.go": 'package ddq\n\nimport (\n\t"a"\n)\n\nfunc TestA() {\n\tvalue()\n}\n',
    "clients/typescript/test/fake.ts": 'import { test } from "node:test";\nfake value',
}
IN_TEST_A = (
    "plain cases helper fixture renamed marked plugged page table example program worker app "
    "late_import TestGroup"
)
AUTOUSE = "\n@pytest.fixture(autouse=True)\ndef automatic(): pass\n"


@pytest.fixture
def today(tmp_path):
    for name, text in FILES.items():
        (tmp_path / "old" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "old" / name).write_text(text)
    return shutil.copytree(tmp_path / "old", tmp_path / "today")


def rerun(today):
    found = without_unchanged(today.with_name("old"), ["tests/a", "go", "typescript"], today)
    return " ".join(each.rpartition("::")[2].removeprefix("test_") for each in found)


@pytest.mark.parametrize(
    ("file", "old", "new", "expected"),
    [
        ("tests/a/test_a.py", "1 == 1", "1", "plain"),
        ("tests/a/test_a.py", "2 == 2", "2", "TestGroup"),
        ("tests/a/test_a.py", "test_plain", "test_other", "plain"),
        ("tests/a/test_a.py", '"case", CASES', '"case", CASES[:1]', "cases"),
        ("tests/a/test_a.py", "own value", "", "fixture TestGroup"),
        ("tests/a/test_a.py", "renamed value", "", "renamed"),
        ("tests/a/test_a.py", "task value", "", "app"),
        ("tests/a/test_a.py", "def test_plain", "@pytest.mark.skip\ndef test_plain", "plain"),
        ("tests/a/test_a.py", "def test_plain", "@pytest.mark.slow\ndef test_plain", ""),
        ("tests/a/test_a.py", "def test_plain", "@pytest.mark.long\ndef test_plain", ""),
        ("tests/a/test_a.py", "def test_plain", "def test_new(): pass\n# why\ndef test_plain", ""),
        ("tests/a/test_a.py", "PAGE =", "pytestmark = pytest.mark.slow\nPAGE =", ""),
        ("tests/a/test_a.py", "PAGE =", "pytestmark = [pytest.mark.skip]\nPAGE =", IN_TEST_A),
        ("tests/a/test_a.py", "PAGE =", "CASES.pop()\nPAGE =", IN_TEST_A),
        ("tests/a/test_a.py", "PAGE =", f"{AUTOUSE}PAGE =", IN_TEST_A),
        ("tests/a/test_self.py", "main value", "", "self"),
        ("tests/a/conftest.py", "shared value", "", "fixture TestGroup"),
        ("tests/a/conftest.py", "value'", "value'\ndef of_root(): pass", "marked"),
        ("tests/a/conftest.py", "value'", "value'\ndef pytest_x(): pass", f"{IN_TEST_A} self"),
        ("tests/a/program.py", "program value", "", "program"),
        ("tests/a/tasks.py", "task value", "", "worker"),
        ("tests/a/unused.py", "unused value", "", ""),
        ("tests/support/cases.py", "case value", "", "cases"),
        ("tests/support/cases.py", "check value", "", "helper"),
        ("tests/support/cases.py", "other value", "", ""),
        ("tests/support/values.py", "one value", "", "cases late_import"),
        ("tests/support/values.py", "two value", "", "late_import"),
        ("tests/support/fixtures.py", "root value", "", "marked"),
        ("tests/support/fixtures.py", "value'", f"value'{AUTOUSE}", f"{IN_TEST_A} self"),
        ("tests/a/test_a.py", "PAGE =", "a = pytest.importorskip('a')\nPAGE =", IN_TEST_A),
        ("chaos/eventually.py", "wait value", "", "helper"),
        ("tests/plugin.py", "plugin value", "", f"{IN_TEST_A} self"),
        ("tests/support/plugin.py", "helper value", "", "plugged"),
        ("tests/support/plugin.py", "unused value", "", ""),
        ("tests/support/plugin.py", "hook value", "", f"{IN_TEST_A} self"),
        ("tests/support/plugin.py", "def unused", f"{AUTOUSE}def unused", f"{IN_TEST_A} self"),
        ("tests/conftest.py", "'tests.support.plugin'", "", f"{IN_TEST_A} self"),
        ("pyproject.toml", '"-p"', '"-k", "a", "-p"', f"{IN_TEST_A} self"),
        ("pyproject.toml", '["a"]', '["a", "b"]', ""),
        ("clients/go/main_test.go", "", "package ddq\n\nfunc TestMain() {\n}", "go"),
        ("clients/go/b_test.go", "", "package ddq\n\nfunc TestB() {\n}", ""),
        ("clients/typescript/test/fake.ts", "{ test }", "{ mock, test }", ""),
        ("clients/typescript/test/fake.ts", "{ test }", "{ skip as test }", "typescript"),
        ("docs/PAGE.md", "value", "", "page"),
        ("docs/reference/table.md", "value", "", "table"),
        ("examples/shop/deep/shop.py", "value", "", "example"),
        ("clients/go/a_test.go", "value", "", "go"),
        ("clients/go/a_test.go", "func", "func TestB() {\n\tb()\n}\n\n// Why.\nfunc", ""),
        ("clients/go/a_test.go", '"a"', '"a"\n\t"b"', ""),
        ("clients/go/a_test.go", "func", "func TestMain() {\n}\n\nfunc", "go"),
        ("clients/go/a_test.go", "func", "func (f fake) Ack() {\n}\n\nfunc", "go"),
        ("clients/go/a_test.go", "package", "//go:build ignore\n\npackage", "go"),
        ("clients/typescript/test/fake.ts", "value", "", "typescript"),
        ("clients/typescript/test/fake.ts", "value", 'value\ntest("b", () => {\n});', ""),
        ("clients/typescript/test/fake.ts", "value", "value\nbeforeEach(patch);", "typescript"),
    ],
)
def test_an_old_test_runs_if_it_or_an_input_has_changed(today, file, old, new, expected):
    text = FILES.get(file, "")
    assert old in text
    (today / file).write_text(text.replace(old, new))
    assert rerun(today) == expected


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("tests/a/test_a.py", IN_TEST_A),
        ("tests/a/conftest.py", "fixture TestGroup"),
        ("tests/a/program.py", "program"),
        ("tests/a/unused.py", ""),
        ("tests/support/values.py", "cases late_import"),
        ("tests/support/plugin.py", f"{IN_TEST_A} self"),
        ("docs/PAGE.md", "page"),
        ("clients/go/a_test.go", "go"),
        ("clients/typescript/test/fake.ts", "typescript"),
    ],
)
def test_an_old_test_runs_if_it_or_an_input_is_deleted(today, file, expected):
    (today / file).unlink()
    assert rerun(today) == expected
