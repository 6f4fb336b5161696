"""Edits that break the public Python API, for testing the check of that API.

Unlike python_names.py, this finds the API in the source, and imports nothing.
"""

import ast
import re
import shutil
from collections import defaultdict
from dataclasses import dataclass
from functools import cache
from pathlib import Path

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
SUFFIX = "_renamed"


@dataclass(frozen=True)
class Mutation:
    """An edit of the statement at a line. The check must name `export`, `member` and `word`."""

    file: Path
    line: int
    export: str
    member: str
    kind: str
    word: str = ""

    def is_named_in(self, change):
        words = set(re.findall(r"[\w.]+", change))
        is_of_another_member = "members" in words and not self.member
        return {self.export, self.member, self.word} - {""} <= words and not is_of_another_member


def mutations(root, modules):
    """Yield every edit of the classes and functions that the modules export."""
    for module in modules:
        for name in _exported(root, module):
            file, node = _definition(root, module, name)
            export = f"{module}.{name}"
            if isinstance(node, FUNCTIONS) and not _is_decorated(node, "fixture"):
                for edit in _function_edits(node, is_method=False):
                    yield Mutation(file, node.lineno, export, "", *edit)
            elif isinstance(node, ast.ClassDef):
                yield from _class_mutations(root, file, node, export)


def apply(root, batch, folder):
    """Copy the package into a folder, with at most one mutation for each statement."""
    shutil.copytree(root / "ddq", folder / "ddq", ignore=shutil.ignore_patterns("__pycache__"))
    for file in {each.file for each in batch}:
        tree = ast.parse((root / file).read_bytes())
        by_line = {each.line: each for each in batch if each.file == file}
        for node in [*ast.walk(tree)]:
            if isinstance(node, ast.stmt) and (mutation := by_line.pop(node.lineno, None)):
                _edit(node, mutation.kind, mutation.word)
        (folder / file).write_text(ast.unparse(ast.fix_missing_locations(tree)))
    # Other modules use some members while they are imported, as in `TaskState.DEAD`.
    uses = [
        rf"\b{each.export.rpartition('.')[2]}\.{each.member}\b"
        for each in batch
        if each.kind == "rename"
    ]
    for path in folder.rglob("*.py") if uses else ():
        path.write_text(re.sub("|".join(uses), rf"\g<0>{SUFFIX}", path.read_text()))


def _file(root, module):
    stem = Path(module.replace(".", "/"))
    paths = (stem.with_suffix(".py"), stem / "__init__.py", stem.with_suffix(".pyi"))
    return next(path for path in paths if (root / path).exists())


@cache
def _parse(path):
    return ast.parse(path.read_bytes())


def _exported(root, module):
    tree = _parse(root / _file(root, module))
    for node in tree.body:
        if _name(node) == "__all__":
            return ast.literal_eval(node.value)
    return [each.asname for each in ast.walk(tree) if isinstance(each, ast.alias) and each.asname]


def _definition(root, module, name):
    """Follow the imports of a name to its file and statement, which is None outside ddq."""
    file = _file(root, module)
    for node in reversed(_parse(root / file).body):
        if _name(node) == name:
            return file, node
        is_import = isinstance(node, ast.ImportFrom) and node.module.startswith("ddq.")
        if is_import and name in (each.name for each in node.names):
            return _definition(root, node.module, name)
    return file, None


def _name(node):
    match node:
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name
    return getattr(node, "name", "")


def _is_decorated(node, pattern):
    return any(re.search(pattern, ast.unparse(each)) for each in node.decorator_list)


def _ancestors(root, file, kind):
    """Yield a class and its bases in ddq, each with its file."""
    yield file, kind
    module = ".".join(file.with_suffix("").parts)
    for base in kind.bases:
        base_file, node = _definition(root, module, ast.unparse(base).partition("[")[0])
        if isinstance(node, ast.ClassDef):
            yield from _ancestors(root, base_file, node)


def _class_mutations(root, file, kind, export):
    definitions = defaultdict(list)
    for each_file, each in dict.fromkeys(_ancestors(root, file, kind)):
        for node in each.body:
            if not (isinstance(node, FUNCTIONS) and _is_decorated(node, "overload|setter")):
                definitions[_name(node)].append((each_file, node))
    for name, ((own_file, node), *inherited) in definitions.items():
        if not re.fullmatch(r"[^_].*|__(init|call)__", name):
            continue
        member = "" if name == "__init__" else name
        # An inherited member would take the place of a renamed one.
        edits = [("rename", "")] if member and not inherited else []
        if isinstance(node, FUNCTIONS) and _is_decorated(node, "property"):
            edits += [("undecorate", "")]
        elif isinstance(node, FUNCTIONS):
            edits += _function_edits(node, is_method=not _is_decorated(node, "staticmethod"))
        elif isinstance(node.value, ast.Constant):
            edits += [("value", "")]
        yield from (Mutation(own_file, node.lineno, export, member, *edit) for edit in edits)


def _defaults(arguments):
    """Return the list that holds each parameter's default, and the index in that list."""
    positional = [*arguments.posonlyargs, *arguments.args]
    last = positional[len(positional) - len(arguments.defaults) :]
    return {each.arg: (arguments.defaults, index) for index, each in enumerate(last)} | {
        each.arg: (arguments.kw_defaults, index)
        for index, each in enumerate(arguments.kwonlyargs)
        if arguments.kw_defaults[index]
    }


def _function_edits(node, *, is_method):
    arguments = node.args
    skipped = int(is_method and not arguments.posonlyargs)
    positional = [each.arg for each in arguments.args[skipped:]]
    keywords = [each.arg for each in arguments.kwonlyargs]
    defaults = _defaults(arguments)
    edits = [("require", "added")]
    edits += [("rename parameter", name) for name in positional + keywords]
    edits += [("remove keyword", name) for name in keywords]
    edits += [("swap", name) for name in positional[1:]]
    edits += [("change default", name) for name in defaults]
    edits += [("remove default", name) for name in keywords if name in defaults]
    edits += [("make keyword-only", name) for name in positional[-1:]]
    edits += [("make positional-only", name) for name in positional[:1]]
    if node.name != "__init__" and not node.decorator_list:
        edits += [("switch async", "")]
    return [(kind, word) for kind, word in edits if not word.startswith("_")]


def _edit(node, kind, word):
    match kind, node:
        case "rename", ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
            target.id += SUFFIX
        case "rename", _:
            node.name += SUFFIX
        case "value", _:
            old = node.value.value
            node.value = ast.Constant(old + SUFFIX if isinstance(old, str) else 12345)
        case "undecorate", _:
            node.decorator_list = []
        case "switch async", _:
            node.__class__ = FUNCTIONS[isinstance(node, ast.FunctionDef)]
            node.body = [ast.Pass()]
        case _:
            _edit_parameter(node.args, kind, word)


def _edit_parameter(arguments, kind, word):
    positional, keywords = arguments.args, arguments.kwonlyargs
    group = positional if word in (each.arg for each in positional) else keywords
    index = next((index for index, each in enumerate(group) if each.arg == word), None)
    match kind:
        case "require":
            keywords.append(ast.arg(word))
            arguments.kw_defaults.append(None)
        case "rename parameter":
            group[index].arg += SUFFIX
        case "remove keyword":
            del keywords[index], arguments.kw_defaults[index]
        case "swap":
            group[index - 1], group[index] = group[index], group[index - 1]
        case "change default" | "remove default":
            values, position = _defaults(arguments)[word]
            values[position] = ast.Constant(12345) if kind == "change default" else None
        case "make keyword-only":
            keywords.append(positional.pop())
            arguments.kw_defaults.append(arguments.defaults.pop() if arguments.defaults else None)
        case "make positional-only":
            arguments.posonlyargs += positional[: index + 1]
            del positional[: index + 1]
