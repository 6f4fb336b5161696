"""Collects the code and the files that one Python test depends on, without running the test.

Where the source leaves a dependency open, the whole module or folder counts. A wrong guess then
only reruns a test.
"""

import ast
import re
import tomllib
from collections import defaultdict
from functools import cache

_LEVEL_MARKS = {f"pytest.mark.{name}" for name in ("slow", "long", "search")}
_IMPLICIT = re.compile(r"pytestmark|pytest_\w+|collect_ignore\w*|__test__|(setup|teardown)_\w+")
"""Names that pytest uses although no test mentions them."""
_HELPERS = r"(?:tests|chaos|models|tools)"
_IRRELEVANT = re.compile(r"tests\.(stalls|tiers)\b")
"""Both trees have today's tests/stalls, and tests/tiers.py only assigns tests to levels."""
_EVERY_TEST, _WHOLE = "", "*"
"""Stand-ins for a name: the statements that affect every test of a module, and all statements."""


class Tree:
    """The tests of one checkout."""

    def __init__(self, root):
        self.root = root
        self._module = cache(self._parse)
        self._uses = cache(self._find_uses)

    def tests(self, file):
        """Return the names of a file's test functions and test classes."""
        return [
            name
            for name, statements in self._module(self.root / file).items()
            if name.startswith(("test", "Test"))
            and not re.match(r"@pytest\w*\.fixture|from (?!tests\b)", ast.unparse(statements[-1]))
        ]

    def inputs(self, file, name):
        """Return a test's source, parameters, fixtures, helpers and pages, as a comparable set."""
        path = self.root / file
        conftests = [self.root / folder / "conftest.py" for folder in file.parents]
        conftests += [plugin for each in conftests for plugin in self._plugins(each)]
        found, seen = set(), set()
        waiting = [(path, name), (self.root / "pyproject.toml", _EVERY_TEST)]
        waiting += [(each, _EVERY_TEST) for each in conftests]
        while waiting:
            if (key := waiting.pop()) in seen:
                continue
            seen.add(key)
            contents, names, fixtures = self._uses(*key)
            found |= contents
            waiting += names
            waiting += [(each, fixture) for each in (path, *conftests) for fixture in fixtures]
        return found

    def _plugins(self, conftest):
        """Yield a conftest.py's plugins. Their fixtures also count only for tests that use them."""
        for statement in self._module(conftest).get(_EVERY_TEST, ()):
            yield from filter(None, map(self._path_of, _listed_plugins(conftest, statement)))

    def _parse(self, path):
        """Return the top-level statements of a module by the names that they define."""
        defined = defaultdict(list)
        if not path.is_file():
            return defined
        module = ast.parse(path.read_bytes(), path)
        body = module.body[1:] if ast.get_docstring(module) else module.body
        for statement in body:
            for part in _without_level_marks(statement):
                for name in _defined_by(part):
                    defined[_EVERY_TEST if _IMPLICIT.fullmatch(name) else name].append(part)
                if isinstance(part, ast.ImportFrom) and self._is_autouse(part):
                    defined[_EVERY_TEST].append(part)
        return defined

    def _is_autouse(self, imported):
        source = self._path_of(imported.module or "")
        if source is None or b"autouse" not in source.read_bytes():
            return False
        statements = self._module(source).get(imported.names[0].name, ())
        return any(_EVERY_TEST in _defined_by(each) for each in statements)

    def _find_uses(self, path, name):
        """Return the contents behind a name, the names that they use, and possible fixtures."""
        where = path.relative_to(self.root)
        if path.is_dir():
            files = (each for each in path.rglob("*") if "__pycache__" not in each.parts)
            return set(), [(each, _WHOLE) for each in files if each.is_file()], set()
        if path.name == "pyproject.toml" and name == _EVERY_TEST:
            options = tomllib.loads(path.read_text())["tool"]["pytest"]["ini_options"]
            text = repr(sorted((options | {"markers": None}).items()))
            return {(where, text)}, [*self._imported(text)], set()
        if path.suffix != ".py":
            return {(where, path.read_bytes())}, [], set()
        module = self._module(path)
        if name == _WHOLE:
            return set(), [(path, each) for each in module], set()
        contents, names, fixtures = set(), [(path, _EVERY_TEST)], set()
        for statement in module.get(name, ()):
            contents.add((where, ast.dump(statement)))
            if not _listed_plugins(path, statement):
                names += self._names_in(path, statement)
            for node in ast.walk(statement):
                if isinstance(node, ast.arg):
                    fixtures.add(node.arg)
                elif _is_text(node) and node.value.isidentifier():
                    fixtures.add(node.value)
        return contents, names, fixtures

    def _names_in(self, path, node):
        """Yield (file, name) for each definition or file that a piece of code refers to."""
        match node:
            case ast.ImportFrom() | ast.Import():
                yield from self._imported(ast.unparse(node))
            case ast.Attribute(value=ast.Call(args=[ast.Name(id="__file__")])):
                return  # The start of another file's path.
            case ast.Name(id="__file__" | "__name__"):
                yield path, _WHOLE  # Another process may run any part of the module.
            case ast.Name():
                yield path, node.id
            case ast.BinOp(op=ast.Div()) if _is_text(node.right):
                yield from self._files(path, _literal_end(node), with_folders=True)
            case ast.Constant(value=str(text)):
                yield from self._imported(text)
                yield from self._files(path, text, with_folders=False)
        children = ast.iter_child_nodes(node)
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
            children = _operands(node)
        for child in children:
            yield from self._names_in(path, child)

    def _imported(self, text):
        """Yield the helpers that a statement, or a program in a string, imports or names."""
        statement = rf"from ({_HELPERS}[\w.]*) import (\([^)]*\)|.*)"
        for package, names in re.findall(statement, text):
            for name in re.findall(r"\w+|\*", re.sub(r" as \w+", "", names)):
                if module := self._path_of(f"{package}.{name}"):
                    yield module, _WHOLE
                elif module := self._path_of(package):
                    yield module, name
        for dotted in re.findall(rf"\b{_HELPERS}(?:\.\w+)+", re.sub(statement, "", text)):
            module = self._path_of(dotted) or self._path_of(dotted.rpartition(".")[0])
            if module:
                yield module, _WHOLE

    def _path_of(self, dotted):
        if not re.fullmatch(_HELPERS, dotted.partition(".")[0]) or _IRRELEVANT.match(dotted):
            return None
        path = self.root / dotted.replace(".", "/")
        return next(
            (each for each in (path.with_suffix(".py"), path / "__init__.py") if each.is_file()),
            None,
        )

    def _files(self, path, text, *, with_folders):
        """Yield the pages, programs and folders that a string may name."""
        if not re.fullmatch(r"[\w/.:*-]{1,200}", text) or ".." in text:
            return
        name = text.partition(":")[0].strip("/.")
        bases = (path.parent, self.root, self.root / "docs", self.root / "docs/reference")
        # Both trees have today's libraries.
        if not name or name.partition("/")[0] in {"ddq", "clients"}:
            return
        for base in bases:
            paths = [base / name, *([base / f"{name}.py"] if ":" in text else ())]
            if re.fullmatch(r"([\w/-]*|\*\*/)\*\.\w+", name):
                paths = base.glob(name)
            for found in paths:
                if found.is_file() or (with_folders and found.is_dir()):
                    yield found, _WHOLE


def _is_text(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def _listed_plugins(path, statement):
    """Return the module names in a conftest.py's ``pytest_plugins``, if they are all literal."""
    match statement:
        case ast.Assign(targets=[ast.Name(id="pytest_plugins")], value=ast.List(elts=names)):
            if path.name == "conftest.py" and all(map(_is_text, names)):
                return [each.value for each in names]
    return []


def _operands(node):
    """Return the parts of a path such as ``ROOT / "docs" / name``."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
        return [*_operands(node.left), node.right]
    return [node]


def _literal_end(node):
    parts = []
    for operand in _operands(node):
        parts = [*parts, operand.value] if _is_text(operand) else []
    return "/".join(parts)


def _without_level_marks(statement):
    """Return a statement without the marks that only choose a level; an import name by name."""

    def kept(marks):
        return [mark for mark in marks if ast.unparse(mark) not in _LEVEL_MARKS]

    match statement:
        case ast.Import():
            return [ast.Import([each]) for each in statement.names]
        case ast.ImportFrom():
            return [ast.ImportFrom(statement.module, [each], 0) for each in statement.names]
        case ast.Assign(targets=[ast.Name(id="pytestmark")]):
            marks = kept(getattr(statement.value, "elts", [statement.value]))
            statement.value = ast.List(marks, ast.Load())
            return [statement] if marks else []
    for node in ast.walk(statement):
        if hasattr(node, "decorator_list"):
            node.decorator_list = kept(node.decorator_list)
    return [statement]


def _defined_by(statement):
    """Return the names whose users depend on a statement."""
    match statement:
        case ast.Import(names=[alias]) | ast.ImportFrom(names=[alias]) if alias.name != "*":
            return {alias.asname or alias.name.partition(".")[0]}
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            # `pytest.importorskip` can skip the whole module.
            return {_EVERY_TEST if "importorskip(" in ast.unparse(statement) else name}
        case ast.Expr(value=ast.Constant()):
            return set()
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            names = {statement.name}
            for decorator in map(ast.unparse, statement.decorator_list):
                names.update(re.findall(r"fixture\(.*\bname='(\w+)'", decorator))
                # `@app.task` changes `app`.
                names.update(re.findall(r"^(?!pytest\.)(\w+)\.", decorator))
                if "autouse=" in decorator:
                    names.add(_EVERY_TEST)
            return names
    return {_EVERY_TEST}
