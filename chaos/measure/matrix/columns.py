"""The columns of the durability matrix: a durability level, and its store."""

from __future__ import annotations

from typing import NamedTuple

from chaos.faults import Mode

RULE_OFF = "rule-off"
"""The seeded mutation that counts any majority: the control."""


class Column(NamedTuple):
    """One way to confirm writes.

    Attributes:
        rule: False for the control, which is a plain ``WAIT`` for a majority.
        terms: whether the store has terms. Otherwise its data nodes are bare servers.
    """

    mode: Mode
    rule: bool = True
    terms: bool = False

    @property
    def name(self) -> str:
        """Return the value of ``--column`` that selects this column."""
        if self.terms:
            return "terms"
        return self.mode.value if self.rule else RULE_OFF

    @property
    def heading(self) -> str:
        """Return the column's heading in the table."""
        if self.terms:
            return "QUORUM with terms"
        if not self.rule:
            return "plain WAIT"
        return "ALL, and QUORUM without terms" if self.mode is Mode.ALL else self.mode.name


TERMS = Column(Mode.QUORUM, terms=True)
CONTROL = Column(Mode.QUORUM, rule=False)
COLUMNS = (TERMS, Column(Mode.ALL), CONTROL, Column(Mode.FAST))
"""In the order of the table. Without terms, QUORUM and ALL use the same code."""
