"""Finds and marks the defences of Python modules.

A defence is a branch of an ``if`` that ends in raise, return, continue or break, or a ``while``
that awaits something for as long as a condition holds.

Tracing would slow down every call of the simulation. Instead, the modules are compiled again with
one more statement in each defence, and their functions get that code.
"""

from __future__ import annotations

import ast
import gc
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import CodeType, FunctionType

from chaos.simulation.defences.sites import Site, new_key

DECIDED: set[int] = set()
"""The keys of the defences that have decided in this process, since the set was last cleared."""
_LEAVES = ast.Raise, ast.Return, ast.Continue, ast.Break


def _waits(loop: ast.While) -> bool:
    is_endless = isinstance(loop.test, ast.Constant)
    return not is_endless and any(isinstance(each, ast.Await) for each in ast.walk(loop))


def _blocks(parent: ast.AST, function: str = "") -> Iterator[tuple[int, str, list[ast.stmt]]]:
    """Yield the line, the text and the statements of each defence."""
    for node in ast.iter_child_nodes(parent):
        if function and isinstance(node, ast.If):
            for block, suffix in (node.body, ""), (node.orelse, " ... else"):
                if block and isinstance(block[-1], _LEAVES):
                    yield node.lineno, f"{function}: if {ast.unparse(node.test)}{suffix}", block
        elif isinstance(node, ast.While) and _waits(node):
            yield node.lineno, f"{function}: while {ast.unparse(node.test)}", node.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from _blocks(node, node.name)
        elif not isinstance(node, ast.expr):
            yield from _blocks(node, function)


def _mark(file: str, path: Path) -> tuple[ast.Module, dict[int, Site]]:
    tree, sites = ast.parse(path.read_bytes()), dict[int, Site]()
    for line, text, block in [*_blocks(tree)]:
        key = new_key(f"{file} {text}", sites)
        sites[key] = Site(file, line, text)
        (statement,) = ast.parse(f"_DECIDED.add({key})").body
        for node in ast.walk(statement):
            ast.copy_location(node, block[0])
        block.insert(0, statement)
    return tree, sites


def defences(file: str, path: Path) -> dict[int, Site]:
    """Return the defences of the module at a path, by their keys."""
    return _mark(file, path)[1]


def _within(code: CodeType) -> Iterator[CodeType]:
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield inner
            yield from _within(inner)


def _place(code: CodeType) -> tuple[str, str, int]:
    return code.co_filename, code.co_qualname, code.co_firstlineno


@contextmanager
def marked(paths: Mapping[str, Path]) -> Iterator[None]:
    """Make the defences of these imported modules add their keys to DECIDED.

    A function that a mutation has wrapped is marked too. The mutation's own code is not.
    """
    codes: dict[tuple[str, str, int], CodeType] = {}
    for file, path in paths.items():
        module = compile(_mark(file, path)[0], path, "exec", dont_inherit=True)
        # A lambda has no statements, and may share its line with another lambda.
        codes |= {_place(code): code for code in _within(module) if code.co_name != "<lambda>"}
    with ExitStack() as stack:
        for function in [each for each in gc.get_objects() if type(each) is FunctionType]:
            if code := codes.get(_place(function.__code__)):
                stack.callback(setattr, function, "__code__", function.__code__)
                function.__globals__["_DECIDED"], function.__code__ = DECIDED, code
        yield
