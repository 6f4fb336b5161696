"""Says what broke in a nightly job, as Markdown for the step summary and for the issue."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from chaos.checker.judge import CHECKS
from chaos.plan.preflight import DEFAULT_STORE, LEFT_OUT
from tools.report_failure import add_to_summary

FINDINGS_MAX_COUNT = 10
"""For each job and kind of failure. A step that cannot start may fail a thousand times."""
LINES_MAX_COUNT = 50
_LAST_LINES_COUNT = 6
_LINE_MAX_LENGTH = 500
_RUN = r" *(\d+/\d+ )?"
_HEADLINES = (
    rf"{_RUN}INVALID .*lost or wrong",
    rf"{_RUN}INVALID |(G\d+|E2E)\b.* INVALID |(FAILED|ERROR) tests/|ci: failed: ",
    # The outbox run lists the first violations below their count.
    r" +[1-9]\d* [a-z ]+\n {9}\S|(G\d+|E2E)\b(?!.* VALID )(?!.*\(ms\): )|.*requests failed$",
    rf"{_RUN}(UNKNOWN|FAILED) |.*coverage gate not met|problem: |HARNESS ERROR | +not reached: ",
    r"E  |--- FAIL|not ok |✖ |false alarm: |missed: |chaos: ",
)
"""The starts of lines that explain a failure. The gravest come first, and are never crowded out."""


def excerpt(output: str) -> list[str]:
    """Return the lines of a failed step that explain the failure, and its last lines."""
    lines = [line for line in output.splitlines() if line.strip()]
    found = list(dict.fromkeys(n for each in _HEADLINES for n in _blocks(lines, each)))
    # A traceback and the schedule of a model have no headline, and end the output.
    last = range(len(lines))[-(_LAST_LINES_COUNT if found else LINES_MAX_COUNT) :]
    kept = {*found[:LINES_MAX_COUNT], *last}
    shown = []
    for number in sorted(kept):
        if number and number - 1 not in kept:
            shown.append("[...]")
        shown.append(lines[number][:_LINE_MAX_LENGTH])
    return shown or ["(no output)"]


def _blocks(lines: list[str], headline: str) -> Iterator[int]:
    """Yield the number of each matching line, and of the lines that are indented below it."""
    pattern, indent = re.compile(headline, re.MULTILINE), ""
    for number, line in enumerate(lines):
        if pattern.match("\n".join(lines[number : number + 2])):
            indent = " " * (len(line) - len(line.lstrip()) + 2)
        elif not line.startswith(indent):
            indent = ""
        if indent:
            yield number


def _promises(lines: list[str]) -> list[str]:
    named = re.findall(r"\w+", "\n".join(line for line in lines if "INVALID" in line))
    known = {each: f"**{each} {name}**. {sentence}" for each, (name, sentence) in CHECKS.items()}
    return [f"Broken: {text}" for promise, text in known.items() if promise in named]


def _code(lines: list[str]) -> str:
    # Unlike a fenced block, an indented block survives any content, and a cut at any line.
    return "\n".join(f"    {line}" for line in lines)


class Findings:
    """Reports each step of one job at once, so that a job which is killed loses no finding."""

    def __init__(self, job: str, folder: Path) -> None:
        store = os.environ.get("STORE") or DEFAULT_STORE
        self._store = "" if store == DEFAULT_STORE else store
        self._job = f"{job} on {store}" if self._store else job
        self._folder = folder
        self._counts: Counter[str] = Counter()

    def add_pass(self, output: str) -> None:
        """Add the verdicts of a step's runs, with their rounds, to the step summary."""
        lines = output.splitlines()
        if verdicts := [lines[number] for number in _blocks(lines, rf"{_RUN}VALID |{LEFT_OUT}")]:
            add_to_summary(_code(verdicts))

    def add_failure(self, kind: str, ending: str, lines: list[str], command: str) -> None:
        """Add a failure to the step summary, and to KIND.md for tools/report_failure.py.

        Args:
            kind: "defect" or "harness".
            ending: a sentence that says how the step ended.
        """
        self._counts[kind] += 1
        if self._counts[kind] > FINDINGS_MAX_COUNT:
            return
        parts = [
            f"### {self._job}: {'defect of ddq' if kind == 'defect' else 'harness failure'}",
            *(_promises(lines) if kind == "defect" else ()),
            f"{ending} Repeat it with `{command}`",
        ]
        if self._store:
            parts.append(f"First run `export STORE={self._store}` and `make chaos-image`.")
        if artifact := os.environ.get("NIGHTLY_ARTIFACT"):
            fetch = f"gh run download {os.environ.get('GITHUB_RUN_ID')} --name {artifact}"
            parts.append(f"To get the logs and the runs to replay: `{fetch}`")
        # The issue may have room for only the start of a finding, so the commands come first.
        parts.append(_code(lines))
        if self._counts[kind] == FINDINGS_MAX_COUNT:
            parts.append("Any further failures are only in the job's log.")
        add_to_summary(text := "\n\n".join(parts))
        with (self._folder / f"{kind}.md").open("a") as file:
            file.write(f"{text}\n\n")
