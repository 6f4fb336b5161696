"""The rounds of a storm, as lines for the terminal and the step summary."""

from __future__ import annotations

from typing import Any

from chaos.checker.judge import Results


def round_lines(results: Results) -> list[str]:
    """Return one line for each round. Only a storm has rounds."""
    return [_line(each) for each in results.rounds]


def _tenths(seconds: float) -> str:
    return "<0.1 s" if seconds < 0.1 else f"{seconds:.1f} s"


def _line(row: dict[str, Any]) -> str:
    absent = "-" if row["outcome"] == "not judged" else "never"
    writes, delivery = (
        absent if row[name] is None else _tenths(row[name]) if row[name] else "no stall"
        for name in ("writes_s", "delivery_s")
    )
    delivery = delivery if row.get("has_journal", True) else "unknown"
    target = f" ({row['target']})" if row["target"] else ""
    postponed = ", ".join(f"{_tenths(p['seconds'])} ({p['reason']})" for p in row["postponed"])
    return (
        f"round {row['round']} {row['outcome']}: writes {writes}, delivery {delivery}, "
        f"limit {row['limit_s']:.1f} s; lasting fault: {row['lasting_fault']}{target}"
        + (f"; postponed by {postponed}" if postponed else "")
    )
