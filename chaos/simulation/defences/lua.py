"""Finds and marks the branches of Lua scripts.

A branch of an ``if`` is a defence if it returns, breaks, raises an error, or sets a status such as
'KEPT'. Its key depends on its function and its condition, so a file and the script that is
assembled from it give the same keys, also when a mutation has changed other lines.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from chaos.simulation.defences.sites import Site, new_key

_TOKEN = re.compile(
    r"^-- (?P<script>\w+): (?=(?:.*\n-- )+flags: )[^\n]*|^local (?=function (?P<function>\w+))"
    r"|(?P<leaves>\b(?:return|break)\b|\berror(?=\()|(?<= = )'[A-Z_]+')"
    r"|--[^\n]*|'(?:\\.|[^'\\])*'|\"(?:\\.|[^\"\\])*\""
    r"|\b(?P<word>if|elseif|then|else|do|function|repeat|until|end)\b",
    re.MULTILINE,
)
_COMMENT = re.compile(r"--.*")


@dataclass(slots=True)
class Branch:
    """The block after a ``then``, an ``else`` or a ``do``.

    Attributes:
        offset, line: where the block begins.
        scope: the name of its script, or of its function in the prelude.
        condition: empty for a loop.
        leaves: whether the block returns, breaks, raises an error or sets a status.
    """

    offset: int
    line: int
    scope: str = ""
    condition: str = ""
    leaves: bool = False


def branches(text: str) -> list[Branch]:
    """Return all branches of a file or of an assembled script, in their order."""
    found: list[Branch] = []
    blocks: list[Branch] = []
    script, function, if_offset = "", "", 0
    for token in _TOKEN.finditer(text):
        script, function = script or token["script"], token["function"] or function
        word = token["word"]
        if token["leaves"] and blocks:
            blocks[-1].leaves = True
        if word in {"if", "elseif"}:
            if_offset = token.end()
        ended = blocks.pop() if blocks and word in {"elseif", "else", "until", "end"} else None
        if word in {"then", "else", "do", "function", "repeat"}:
            block = Branch(token.end(), text.count("\n", 0, token.end()) + 1, script or function)
            if word == "then":
                words = _COMMENT.sub("", text[if_offset : token.start()]).split()
                block.condition = " ".join(["if", *words, "then"])
            elif word == "else" and ended:
                block.condition = f"{ended.condition} ... else"
            blocks.append(block)
            found += [] if word in {"function", "repeat"} else [block]
    return found


def inserted(text: str, statements: Iterable[tuple[Branch, str]]) -> str:
    """Return a text in which each of these branches begins with its statement."""
    for branch, statement in reversed([*statements]):
        text = f"{text[: branch.offset]} {statement}{text[branch.offset :]}"
    return text


def _defences(text: str) -> dict[int, Branch]:
    found: dict[int, Branch] = {}
    for branch in branches(text):
        if branch.condition and branch.leaves:
            found[new_key(f"{branch.scope} {branch.condition}", found)] = branch
    return found


def defences(file: str, text: str, first_line: int = 1) -> dict[int, Site]:
    """Return the defences of a text that begins at a line of a file, by their keys."""
    return {
        key: Site(file, first_line + each.line - 1, f"{each.scope or 'script'}: {each.condition}")
        for key, each in _defences(text).items()
    }


def marked(text: str) -> str:
    """Return a script whose defences add their keys to the list DECIDED when they decide."""
    found = _defences(text).items()
    return inserted(text, ((each, f"DECIDED[#DECIDED + 1] = {key};") for key, each in found))
