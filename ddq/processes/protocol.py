"""The size limit and the types of the messages that a child process sends to its parent."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

LINE_MAX_BYTES = 64 * 1024 * 1024

Sample = tuple[str, Mapping[str, str], float]


@dataclass(frozen=True, slots=True)
class Family:
    """A metric and its samples.

    Attributes:
        kind: counter, gauge or histogram.
        samples: name, labels and value of each.
    """

    name: str
    kind: str
    doc: str
    samples: Sequence[Sample] = field(default_factory=list)


Snapshot = Sequence[Family]
"""The metrics of one process at one moment."""
