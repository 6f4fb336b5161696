"""Lists the files whose defences a search must challenge, and reports on a search."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import AbstractContextManager
from pathlib import Path

import ddq
from chaos.simulation.defences import lua, python
from chaos.simulation.defences.reasons import REASONS
from chaos.simulation.defences.sites import Site
from ddq.store.term import TICK

LISTED_MAX_COUNT = 10
LINE_MAX_LENGTH = 140
_FILES = {
    "store/lua/{}.lua": (
        "enqueue remove cancel_by_key reschedule acquire resign promote reap expire_tasks "
        "retrieve withdraw ack nack extend release snooze run_again "
        "prelude/control prelude/transitions prelude/offers prelude/successors"
    ),
    "store/{}.py": (
        "pipeline/term_sender pipeline/sending pipeline/group_commit pipeline/runner "
        "pipeline/steps pipeline/rollback topology/leader"
    ),
    "scheduler/{}.py": "visit",
    "node/guard/{}.py": "change choice copies guard joining membership plan step_down trial",
    "client/rpc/{}.py": "call outcome",
    "worker/{}.py": "completer fetcher heartbeater",
}
_PACKAGE = Path(ddq.__file__).parent
_PATHS = {
    f"ddq/{pattern.format(name)}": _PACKAGE / pattern.format(name)
    for pattern, names in _FILES.items()
    for name in names.split()
}


def counting() -> AbstractContextManager[None]:
    """Return a context in which the defences in Python are counted. Those in Lua always are."""
    return python.marked({file: path for file, path in _PATHS.items() if path.suffix == ".py"})


def all_defences() -> dict[int, Site]:
    """Return the defences by their keys."""
    before_tick = (_PACKAGE / "store/term.py").read_text(encoding="utf-8").partition("\nTICK = ")[0]
    found = lua.defences("ddq/store/term.py", TICK, before_tick.count("\n") + 2)
    for file, path in _PATHS.items():
        if path.suffix == ".py":
            found |= python.defences(file, path)
        else:
            found |= lua.defences(file, path.read_text(encoding="utf-8"))
    return found


def report(decided: Collection[int], *, lists_all: bool) -> tuple[list[str], int]:
    """Return the lines of the report, and how many defences are undecided without a reason."""
    defences = all_defences()
    undecided = sorted(site for key, site in defences.items() if key not in decided)
    missed = [site for site in undecided if not any(each.fits(site) for each in REASONS)]
    summary = (
        f"{len(defences) - len(undecided)} of {len(defences)} defences decided; "
        f"{len(undecided) - len(missed)} others have a stated reason, and {len(missed)} have none"
    )
    listed = missed if lists_all else missed[:LISTED_MAX_COUNT]
    lines = [summary, *(f"  {site}"[: None if lists_all else LINE_MAX_LENGTH] for site in listed)]
    if len(listed) < len(missed):
        lines.append(f"  and {len(missed) - len(listed)} more, which -v lists")
    return lines, len(missed)
