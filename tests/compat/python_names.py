"""Probes of the Python names of one version of ddq: python_names.py NAME. See probes.py.

The description of the public API has no internal name, so that internals can be renamed.
"""

import ast
import dataclasses
import enum
import importlib
import importlib.util
import inspect
import json
import pkgutil
import re
import sys
import typing
from datetime import timedelta
from functools import cache
from pathlib import Path
from types import FunctionType

PUBLIC_MODULES = (
    "ddq.app",
    "ddq.outbox",
    "ddq.outbox.django",
    "ddq.outbox.sqlalchemy",
    "ddq.testing",
    "ddq.client",
    "ddq.worker",
    "ddq.errors",
    "ddq.django_tasks",
    "ddq.tracing",
    "ddq.v1",
)
TRACING = ("enable", "disable")
"""ddq.tracing is another name of an internal module, and only these functions are public."""
OPERATORS = re.compile(r"__(a?(enter|exit|iter|next)|await|bool|call|contains|getitem|len)__")
OPTIONAL = "<optional>"
"""The default of a keyword that a TypedDict declares, and whose value is therefore unknown."""


def is_own(value):
    return str(getattr(value, "__module__", "")).partition(".")[0] == "ddq"


def public_modules():
    """Yield the public modules that this version has. Any other failure of an import is raised."""
    for name in PUBLIC_MODULES:
        try:
            module = importlib.import_module(name)
        except ModuleNotFoundError as error:
            if not f"{name}.".startswith(f"{error.name}."):
                raise
            continue
        yield name, module
        if name == "ddq.v1":
            for each in pkgutil.iter_modules(module.__path__, f"{name}."):
                yield each.name, importlib.import_module(each.name)


@cache
def exports():
    """Return each public class, function and constant by its import path."""
    found = {}
    for path, module in public_modules():
        names = TRACING if path == "ddq.tracing" else getattr(module, "__all__", None)
        for name in names or [
            name
            for name, value in vars(module).items()
            if name[0] != "_"
            # The constants beside the gRPC stubs describe their generator.
            and (
                (name.isupper() and not path.endswith("_grpc"))
                or getattr(value, "__module__", "") == module.__name__
            )
        ]:
            found[f"{path}.{name}"] = getattr(module, name)
    return found


@cache
def exported_classes():
    return {value for value in exports().values() if inspect.isclass(value)}


def shown(value):
    """Return a default or a constant as text, or only a placeholder if it may hold secrets."""
    if isinstance(value, enum.Enum):
        return value.name
    if isinstance(value, bool | int | float | str | bytes | timedelta | None):
        return repr(value)
    if isinstance(value, tuple | list):
        return f"({', '.join(map(shown, value))})"
    if type(value) in exported_classes() and dataclasses.is_dataclass(value):
        # Without the fields that have their defaults, so that a new field changes nothing.
        given = [
            f"{field.name}={shown(getattr(value, field.name))}"
            for field in dataclasses.fields(value)
            if field.repr and getattr(value, field.name) != field.default
        ]
        return f"{type(value).__name__}({', '.join(given)})"
    return "<object>"


def classes_in(annotation, owner):
    """Yield ddq's classes in an annotation of a function, also those behind an alias."""
    annotation = getattr(annotation, "__forward_arg__", annotation)
    if isinstance(annotation, str):
        # A name that is imported only for type checkers is not in the function's globals.
        scope = {each.__name__: each for each in exported_classes()} | owner.__globals__
        for name in re.findall(r"(?<![\w.])\w+", annotation):
            if not isinstance(found := scope.get(name), str):
                yield from classes_in(found, owner)
    elif origin := typing.get_origin(annotation):
        for each in (origin, *typing.get_args(annotation)):
            yield from classes_in(each, owner)
    elif inspect.isclass(annotation) and is_own(annotation):
        yield annotation


def parameters(function, *, is_method=False):
    """List (name, kind, default) of each parameter, and of each keyword that `**options` takes."""
    source = inspect.unwrap(function.__init__ if inspect.isclass(function) else function)
    try:
        declared = [*inspect.signature(function).parameters.values()]
    except ValueError:  # The constructor of a built-in class, such as Exception.
        return [("args", "VAR_POSITIONAL", None)]
    if is_method and declared and declared[0].kind is not inspect.Parameter.VAR_POSITIONAL:
        del declared[0]
    found = []
    for each in declared:
        default = None if each.default is each.empty else shown(each.default)
        found.append((each.name, each.kind.name, default))
        if each.kind is each.VAR_KEYWORD:
            found += [
                (name, "KEYWORD_ONLY", None if name in options.__required_keys__ else OPTIONAL)
                for options in filter(typing.is_typeddict, classes_in(each.annotation, source))
                for name in options.__annotations__
            ]
    return found


def describe_function(function, seen, *, is_method=False):
    source = inspect.unwrap(function)
    found = {
        "kind": "function",
        "async": inspect.iscoroutinefunction(function),
        "async generator": inspect.isasyncgenfunction(function),
        "parameters": parameters(function, is_method=is_method),
    }
    return found | describe_result(source, seen)


def describe_result(function, seen):
    """Describe the classes that a function returns, unless a public module exports them."""
    annotation = getattr(function, "__annotations__", {}).get("return")
    found = {}
    for kind in classes_in(annotation, function):
        if kind not in exported_classes() and kind not in seen:
            found |= describe_members(kind, {*seen, kind})
    return {"result": found} if found else {}


@cache
def classes_of(module):
    tree = ast.parse(Path(sys.modules[module].__file__).read_bytes())
    return {node.name: node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)}


def attributes(kind):
    """Return the names that a class annotates, or that its methods set on `self`."""
    node = classes_of(kind.__module__).get(kind.__name__)
    return {*inspect.get_annotations(kind)} | {
        each.attr
        for each in (ast.walk(node) if node else ())
        if isinstance(each, ast.Attribute)
        and isinstance(each.ctx, ast.Store)
        and getattr(each.value, "id", None) == "self"
    }


def describe_member(kind, name, seen):
    member = inspect.getattr_static(kind, name, ...)
    if isinstance(member, classmethod | staticmethod):
        return describe_function(getattr(kind, name), seen) | {"static": True}
    if inspect.isfunction(inspect.unwrap(member)):
        found = describe_function(member, seen, is_method=True)
        # Python itself calls an operator, so the names of its parameters do not matter.
        return found | {"parameters": []} if name != "__call__" and name[0] == "_" else found
    found = {"kind": "attribute"}
    if getter := getattr(member, "fget", None) or getattr(member, "func", None):
        found |= describe_result(getter, seen)
    elif shown(member) != "<object>":
        # The constructor has the defaults of a dataclass, which are not in a class with slots.
        is_field = name in getattr(kind, "__dataclass_fields__", ())
        found |= {} if is_field else {"value": shown(member)}
    return found | ({"writable": True} if is_writable(kind, member) else {})


def is_writable(kind, member):
    if isinstance(member, property):
        return member.fset is not None
    # This finds the method of a frozen dataclass.
    return not inspect.isfunction(kind.__setattr__) and not issubclass(kind, tuple)


def describe_members(kind, seen):
    own = [base for base in kind.__mro__ if is_own(base)]
    names = {name for base in own for name in (*vars(base), *attributes(base))}
    found = {
        name: describe_member(kind, name, seen)
        for name in sorted(names)
        if name[0] != "_" or OPERATORS.fullmatch(name)
    }
    if issubclass(kind, enum.Enum):
        found |= {name: {"value": shown(each.value)} for name, each in kind.__members__.items()}
    return found


def describe(value):
    if inspect.isclass(value):
        bases = [
            base.__name__
            for base in value.__mro__[1:]
            if base in exported_classes() or base.__module__ == "builtins"
        ]
        found = {
            "kind": "class",
            "bases": dict.fromkeys(bases, True),
            "members": describe_members(value, {value}),
        }
        if not issubclass(value, enum.Enum):
            found["parameters"] = parameters(value)
        return found | ({"hashable": True} if value.__hash__ else {})
    # pytest fills in the parameters of a fixture.
    if inspect.isroutine(value) and not type(value).__module__.startswith("_pytest"):
        return describe_function(value, set())
    return {} if shown(value) == "<object>" else {"value": shown(value)}


def probe_public_api():
    return {path: describe(value) for path, value in exports().items()}


def defined_in(name):
    """List what a package exports, or the public classes and functions that a module defines."""
    module = importlib.import_module(name)
    return getattr(module, "__all__", None) or [
        key
        for key, value in vars(module).items()
        if key[0] != "_"
        # isinstance would make Django's lazy settings load themselves.
        and issubclass(type(value), type | FunctionType)
        and value.__module__ == name
    ]


def probe_import_paths():
    """Return the names of every module, internal ones included."""
    files = [path.with_suffix("") for path in Path("ddq").rglob("*.py")]
    modules = [".".join(file.parts).removesuffix(".__init__") for file in files]
    return {name: defined_in(name) for name in modules}


def probe_missing_paths(names_by_module):
    missing = []
    for path, names in names_by_module.items():
        try:
            module = importlib.import_module(path)
        except ImportError as error:
            missing.append(f"{path} ({error})")
        else:
            missing += [f"{path}.{name}" for name in names if not hasattr(module, name)]
    return missing


if __name__ == "__main__":
    import ddq

    # The .venv has the checkout installed; it must not stand in for the old version.
    assert Path(ddq.__file__).resolve().parents[1] == Path.cwd(), f"imported {ddq.__file__}"
    print(json.dumps(globals()[f"probe_{sys.argv[1]}"](*json.load(sys.stdin))))
