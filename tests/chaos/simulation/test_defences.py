"""The defences are found in the code, counted without side effects, and reported."""

import re
import runpy
from contextlib import nullcontext

import pytest

from chaos.checker.verdict import Verdict
from chaos.mutants.mistakes import edited
from chaos.simulation import search
from chaos.simulation.defences import lua, python, report
from chaos.simulation.defences.reasons import REASONS
from chaos.simulation.defences.sites import Explanation
from chaos.simulation.outcome import Outcome
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.request import Request
from chaos.simulation.run import play
from chaos.simulation.setup import Setup
from chaos.simulation.store.engine import Entry, script_of
from ddq.store.schema.scripts import load_scripts
from ddq.store.term import TICK
from tools.repo import ROOT

SCRIPT = """local status = 'if then return'  -- if a then return end
if ARGV[1] == 'a' then
  for _ = 1, 2 do status = status .. '.' end
elseif ARGV[1] == 'b'  -- a comment
    or ARGV[1] == 'c' then
  status = 'KEPT'
else
  return 1
end
if ARGV[1] == 'c' then local f = function() return 1 end end
return status"""
MODULE = """
class Gate:
    def enter(self, count):
        if count > 9:
            count = 9
        def inner():
            if count == 1:
                raise ValueError
        if count == 0:
            return "closed"
        else:
            return inner()

    async def wait(self, event):
        while not event.is_set():
            await event.wait()
"""


@pytest.fixture(scope="module")
def defences():
    return report.all_defences()


@pytest.mark.parametrize(("word", "lines"), [("a", []), ("c", [5]), ("d", [7])])
def test_a_script_reports_the_defences_that_decide(engine, word, lines):
    sites = lua.defences("a.lua", SCRIPT)
    assert [site.text for site in sites.values()] == [
        "script: if ARGV[1] == 'b' or ARGV[1] == 'c' then",
        "script: if ARGV[1] == 'b' or ARGV[1] == 'c' then ... else",
    ]
    engine.clear()
    engine.run(Entry(), script_of(SCRIPT), ("0", word), 0.0, (0.0, ""))
    assert [sites[key].line for key in engine.decided] == lines


@pytest.mark.parametrize(
    ("mutation", "changed"),
    [
        (nullcontext(), []),
        (
            edited("status then return refuse_cancel", "false then return refuse_cancel"),
            ["remove: if status then"],
        ),
    ],
)
def test_the_assembled_scripts_have_the_keys_of_the_files(defences, mutation, changed):
    with mutation:
        sources = [TICK, *(script.source for script in load_scripts().values())]
    keys = {key for source in sources for key in lua.defences("", source)}
    missing = [site for key, site in defences.items() if key not in keys]
    assert [site.text for site in missing if re.search(r" then( ... else)?$", site.text)] == changed


def test_a_module_reports_the_defences_that_decide_while_it_is_marked(tmp_path):
    (path := tmp_path / "gate.py").write_text(MODULE)
    gate, sites = runpy.run_path(str(path))["Gate"](), python.defences("gate.py", path)
    assert [site.text for site in sorted(sites.values())] == [
        "inner: if count == 1",
        "enter: if count == 0",
        "enter: if count == 0 ... else",
        "wait: while not event.is_set()",
    ]
    python.DECIDED.clear()
    with python.marked({"gate.py": path}), pytest.raises(ValueError, match=r"^$"):
        gate.enter(1)
    assert gate.enter(0) == "closed"
    decided = {sites[key].text for key in python.DECIDED}
    assert decided == {"inner: if count == 1", "enter: if count == 0 ... else"}


def test_counting_changes_no_digest(engine, tmp_path_factory, defences):
    plan = Plan(0, Setup(), [Round([Fault("kill")])])
    python.DECIDED.clear()
    with report.counting():
        counted = play(engine, plan, tmp_path_factory.mktemp("counted"))
    files = {defences[key].file for key in (python.DECIDED | engine.decided) & defences.keys()}
    assert {"ddq/node/guard/plan.py", "ddq/store/lua/acquire.lua"} <= files
    assert play(engine, plan, tmp_path_factory.mktemp("plain")) == counted


@pytest.mark.parametrize(
    ("is_required", "has_reason", "verdict"),
    [(False, False, Verdict.VALID), (True, False, Verdict.UNKNOWN), (True, True, Verdict.VALID)],
)
# The search forks, and pytest's own processes have threads.
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_required_defence_must_decide(monkeypatch, defences, is_required, has_reason, verdict):
    key, site = next(each for each in defences.items() if "promote: if not is_l" in each[1].text)
    others = frozenset(defences) - {key}
    monkeypatch.setattr(
        search, "_play", lambda _r, _e, p: Outcome(p.seed, "", [], [], 0, 0, 0, others)
    )
    monkeypatch.setattr(report, "REASONS", [Explanation(site.file, "is_leader", "")] * has_reason)
    said = []
    request = Request(0, 11, processes_count=1, requires_defences=is_required)
    assert search.search(request, said.append) == verdict
    assert said[-1].startswith(verdict.name)
    assert said[-2].startswith(f"{len(others)} of {len(defences)} defences decided")
    assert (f"{site.file}:{site.line} " in said[-2]) != has_reason


def test_a_long_report_is_cut_unless_all_is_asked_for():
    lines, count = report.report((), lists_all=True)
    assert len(lines) == count + 1
    assert len(report.report((), lists_all=False)[0]) == report.LISTED_MAX_COUNT + 2


def test_every_reason_fits_a_defence_and_names_a_test(defences):
    assert [each for each in REASONS if not any(map(each.fits, defences.values()))] == []
    for each in REASONS:
        named = re.search(r"tests/\S+\.py", each.reason)
        assert (ROOT / named[0]).is_file() if named else "no test" in each.reason, each
