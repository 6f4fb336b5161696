"""Shows the outcomes of `chaos compare` as tables and as a page."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from chaos.measure.compare.outcome import Outcome
from chaos.report.page import ASSETS

PUBLISHED = Path(__file__).parents[3] / "docs" / "comparison.json"
COLUMNS = (
    "system",
    "fault",
    "lost of confirmed",
    "early",
    "ran after cancel",
    "duplicate runs",
    "stuck",
    "other",
    "longest time without a confirmation",
)
LEGEND = (
    "Counts are sums and times are ranges over the runs. "
    "† Within the resolution of due times that the driver declares. "
    "Duplicate runs do not violate at-least-once delivery. "
    "Other: tasks that ran after a confirmed ack, or that were never enqueued."
)
PARTITION = "master-partitioned"
README_SYSTEMS = (
    *("asynq", "bullmq", "bullmq-wait", "celery", "celery-ddq", "docket"),
    *("ddq-fast", "ddq-quorum"),
)


def cells(outcomes: Iterable[Outcome]) -> list[list[Outcome]]:
    """Group runs by system and fault."""
    groups: dict[tuple[str, str], list[Outcome]] = {}
    for each in outcomes:
        groups.setdefault((each.system, each.fault), []).append(each)
    return list(groups.values())


def row(runs: Sequence[Outcome]) -> list[str]:
    """Return the columns for some runs of one system, named after the first run's fault."""

    def total(name: str) -> int:
        return sum(getattr(each, name) for each in runs)

    first, gaps_s = runs[0], sorted({each.gap_s for each in runs})
    stored = f" ({total('still_stored'):,} still stored)" if total("still_stored") else ""
    return [
        f"{first.system} {first.version}".strip(),
        first.fault.replace("-", " "),
        f"{total('lost'):,} of {total('acknowledged'):,}{stored}",
        f"{total('early'):,}{'†' if total('early') and not total('too_early') else ''}",
        "n/a" if first.after_cancel is None else f"{total('after_cancel'):,}",
        f"{total('duplicates'):,}",
        f"{total('stuck'):,}",
        f"{total('other'):,}",
        f"{gaps_s[0]} to {gaps_s[-1]} s" if gaps_s[1:] else f"{gaps_s[0]} s",
    ]


def _markdown(rows: Iterable[Sequence[str]]) -> str:
    heading, *body = rows
    lines = (heading, ["---"] * len(heading), *body)
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def published() -> list[Outcome]:
    """Return the runs that the documents show."""
    return msgspec.json.decode(PUBLISHED.read_bytes(), type=list[Outcome])


def full_table() -> str:
    """Return the table of docs/COMPARISON.md: the partition, then the sum of all other runs."""
    runs = published()
    partition = [each for each in runs if each.fault == PARTITION]
    rest = [replace(each, fault="all others") for each in runs if each.fault != PARTITION]
    return f"{_markdown([COLUMNS, *map(row, cells([*partition, *rest]))])}\n{LEGEND}\n"


def readme_table() -> str:
    """Return each system's losses and outage when the master is partitioned."""
    runs = [e for e in published() if e.fault == PARTITION and e.system in README_SYSTEMS]
    rows = [["master partitioned", *COLUMNS[1:]], *map(row, cells(runs))]
    return _markdown([each[0], each[2], each[5], each[-1]] for each in rows)


def _html_row(runs: Sequence[Outcome]) -> str:
    texts = [escape(text) for text in row(runs)]
    if any(each.lost for each in runs):
        texts[2] = f'<span class="pill INVALID">{texts[2]}</span>'
    texts.extend(
        " ".join(f'<a href="{quote(each.name)}/{file}">{each.seed}</a>' for each in runs)
        for file in ("findings.txt", "application.jsonl")
    )
    return f"<tr>{''.join(f'<td>{text}</td>' for text in texts)}</tr>"


def write_report(folder: Path, outcomes: Sequence[Outcome], problems: Sequence[str]) -> None:
    """Write comparison.json and report.html."""
    lines = b",\n".join(map(msgspec.json.encode, outcomes))
    (folder / PUBLISHED.name).write_bytes(b"[\n" + lines + b"\n]\n")
    heading = "".join(f"<th>{each}</th>" for each in (*COLUMNS, "findings", "history"))
    page = f"""<!doctype html>
<html lang="en"><meta charset="utf-8"><title>Queues under the same faults</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<style>{(ASSETS / "report.css").read_text()}
section {{ overflow-x: auto; }} td {{ white-space: nowrap; }}</style>
<header><h1>Queues under the same faults</h1></header>
<main><p class="quiet">{LEGEND} The links lead to each seed's run.</p>
{"".join(f"<pre>{escape(each)}</pre>" for each in problems)}
<section><table><tr>{heading}</tr>{"".join(map(_html_row, cells(outcomes)))}</table></section>
</main></html>
"""
    (folder / "report.html").write_text(page, encoding="utf-8")
