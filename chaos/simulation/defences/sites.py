"""Names places in the code, and the reasons why a run does not come to them."""

from __future__ import annotations

import zlib
from collections.abc import Container
from dataclasses import dataclass


@dataclass(frozen=True, order=True)
class Site:
    """A place that a run may come to.

    Attributes:
        line: in the file; 0 for a place that has none.
        text: the code at that place. For a defence, its function and its condition.
    """

    file: str
    line: int
    text: str

    def __str__(self) -> str:
        return f"{self.file}:{self.line}  {self.text}" if self.line else f"{self.file}  {self.text}"


@dataclass(frozen=True)
class Explanation:
    """Why places are not visited: those in ``file`` whose text contains ``text``."""

    file: str
    text: str
    reason: str

    def fits(self, site: Site) -> bool:
        """Return whether it explains a place."""
        return site.file == self.file and self.text in site.text


def new_key(name: str, taken: Container[int]) -> int:
    """Return the number under which a defence is counted. Equal names get consecutive numbers."""
    key = zlib.crc32(name.encode())
    while key in taken:
        key += 1
    return key
