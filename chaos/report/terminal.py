"""A verdict in the terminal: one short table, and under it what has to be known of it."""

from __future__ import annotations

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from chaos.checker.judge import PromiseResult, Results
from chaos.report.labels import describe_gate, label
from chaos.report.rounds import round_lines

COLOURS = {"VALID": "green", "UNKNOWN": "yellow", "INVALID": "red"}
FIRST = 3
"""Anomalies of one promise that are shown; the rest is in results.json."""


def show(results: Results, console: Console) -> None:
    """Prints it."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    table.add_column("id", no_wrap=True)
    table.add_column("promise", no_wrap=True)
    table.add_column("verdict", no_wrap=True)
    table.add_column("checked", justify="right")
    table.add_column("broken", justify="right")
    table.add_column("of those, by a lost write", justify="right")
    for promise in results.promises:
        table.add_row(
            promise.id,
            promise.name,
            _coloured(promise.verdict),
            f"{promise.judged:,}",
            f"{promise.broken_count:,}" if promise.broken_count else "",
            f"{promise.broken_in_lost_lineage_count:,}" if promise.lost_lineage_count else "",
        )
    console.print(table)
    if idle := [
        each.id for each in results.promises if each.verdict == "VALID" and not each.judged
    ]:
        console.print(f"nothing was judged for {', '.join(idle)}: the run had no such case")
    for promise in results.promises:
        _notes(promise, console)
    for line in round_lines(results):
        console.print(line, soft_wrap=True, highlight=False, markup=False, emoji=False)
    for gate in results.gates:
        console.print(describe_gate(gate), style=None if gate.met else "yellow", soft_wrap=True)
    for problem in results.problems:
        console.print(f"[yellow]problem[/]: {escape(problem)}", soft_wrap=True)
    for what in results.left_out:
        console.print(f"left out: {what}", soft_wrap=True, highlight=False, markup=False)
    asked = sum(results.operations.values())
    console.print(
        f"{results.events:,} events, {asked:,} operations on {results.tasks:,} tasks, "
        f"{results.failovers} failover{'' if results.failovers == 1 else 's'}, "
        f"{results.unknowns.get('all', 0):,} unknown outcomes "
        f"({results.unknowns.get('applied', 0):,} took effect, "
        f"{results.unknowns.get('absent', 0):,} did not, "
        f"{results.unknowns.get('open', 0):,} stayed unknown), checked in {results.seconds:.1f} s",
        soft_wrap=True,
    )
    if not results.gates:
        console.print(
            "no coverage gates were declared, so the verdict does not show that the run tested "
            "enough"
        )
    if results.harm:
        console.print(results.harm, style="red", soft_wrap=True)
    console.print(f"verdict: {_coloured(results.verdict)}")


def _notes(promise: PromiseResult, console: Console) -> None:
    for anomaly in promise.anomalies[:FIRST]:
        lost = " [dim](involves a lost write)[/]" if anomaly["lost_lineage"] else ""
        console.print(f"[red]{escape(anomaly['summary'])}[/]{lost}", soft_wrap=True)
    if promise.anomaly_count > FIRST:
        noun = "task" if all(anomaly["task"] for anomaly in promise.anomalies) else "case"
        broken = f"{promise.broken_count:,} {noun}{'' if promise.broken_count == 1 else 's'}"
        console.print(f"{promise.id}: broken for {broken}; only {FIRST} anomalies are shown")
    for reason in promise.unknown:
        console.print(f"[yellow]{promise.id} UNKNOWN[/]: {escape(reason)}", soft_wrap=True)
    for name, value in promise.figures.items():
        if isinstance(value, dict):
            inner = ", ".join(f"{label(key)} {inner}" for key, inner in value.items())
            console.print(f"[dim]{promise.id} {label(name)}: {inner}[/]", soft_wrap=True)


def _coloured(verdict: str) -> str:
    return f"[bold {COLOURS[verdict]}]{verdict}[/]"
