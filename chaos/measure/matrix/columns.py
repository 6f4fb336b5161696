"""The columns of the durability matrix: a durability level, and the rule that confirms a write."""

from __future__ import annotations

from typing import NamedTuple

from chaos.faults import Mode

RULE_OFF = "rule-off"
"""The seeded mutation that counts any majority: the control."""


class Column(NamedTuple):
    """One way to confirm writes.

    Attributes:
        rule: False for the control, which is a plain ``WAIT`` for a majority.
        terms: whether the store has terms. Otherwise QUORUM uses the timing rule.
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
        if self.mode is not Mode.QUORUM:
            return self.mode.name
        if not self.rule:
            return "plain WAIT"
        return "QUORUM with terms" if self.terms else "QUORUM with the timing rule"


TERMS = Column(Mode.QUORUM, terms=True)
CONTROL = Column(Mode.QUORUM, rule=False)
COLUMNS = (TERMS, Column(Mode.QUORUM), CONTROL, Column(Mode.FAST), Column(Mode.ALL))
"""In the order of the table."""
