"""Write public_api.txt: the names that users see, one on each line, so that a change is a diff.

python -m tests.compat.public_api
"""

import dataclasses
import enum
import importlib
import inspect
import pkgutil
import typing
from pathlib import Path

import ddq.v1
from ddq import tracing
from ddq.base.exit_codes import ExitCode
from ddq.cli.app import parser
from ddq.config import ProcessSettings, Settings, variable
from ddq.telemetry.metrics import Metrics, ParentMetrics, specs
from tools.python_api import PACKAGES, members_of, signature_of

SNAPSHOT = Path(__file__).with_suffix(".txt")
SETTINGS = {
    variable(name): value
    for kind in (Settings, ProcessSettings)
    for name, value in dataclasses.asdict(kind()).items()
}


def python_names():
    for module in map(importlib.import_module, (*PACKAGES, "ddq.errors")):
        for name in module.__all__:
            yield from python_name(f"{module.__name__}.{name}", getattr(module, name))
    for function in (tracing.enable, tracing.disable):
        yield from python_name(f"ddq.tracing.{function.__name__}", function)


def python_name(path, value):
    value = getattr(value, "__func__", value)
    if isinstance(value, enum.EnumType):
        yield from (f"{path}.{name} = {each.value!r}" for name, each in value.__members__.items())
    elif typing.is_typeddict(value):
        yield from (f"{path}[{key!r}]" for key in value.__annotations__)
    elif inspect.isclass(value):
        yield signature_of(path, value).strip("`") or path
        members = members_of(value)
        if issubclass(value, BaseException):
            yield f"{path} is a {', '.join(base.__name__ for base in value.__bases__)}"
            members = {name: each for name, each in members.items() if name in vars(value)}
        for name, member in members.items():
            if not inspect.ismemberdescriptor(member):  # a field, which the constructor shows
                yield from python_name(f"{path}.{name}", member)
    elif inspect.isfunction(inspect.unwrap(value)):
        yield signature_of(path, value).strip("`")
    else:
        yield f"{path} = {value!r}" if isinstance(value, int | str) else path


def commands(command, path):
    """Yield the commands and their flags, except the flags that follow from the settings."""
    yield path
    for each in command.params:
        if each.envvar in SETTINGS and each.opts == [f"--{each.name.replace('_', '-')}"]:
            continue
        if each.param_type_name == "argument":
            names = f"argument {command.params.index(each) + 1}"
        else:
            names = " ".join([*each.opts, *each.secondary_opts])
        details = {"default": each.default, "variable": each.envvar, "required": each.required}
        shown = "".join(f" {name}={value}" for name, value in details.items() if value)
        yield f"{path} {names}{shown}"
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, f"{path} {name}")


def protos():
    for module in pkgutil.iter_modules(ddq.v1.__path__, "ddq.v1."):
        if not module.name.endswith("_pb2"):
            continue
        file = importlib.import_module(module.name).DESCRIPTOR
        for message in file.message_types_by_name.values():
            for each in message.fields:
                kind = getattr(each.message_type or each.enum_type, "name", each.type)
                yield f"{each.full_name} = {each.number} type={kind}{'[]' * each.is_repeated}"
        for kind in file.enum_types_by_name.values():
            yield from (f"{kind.full_name}.{each.name} = {each.number}" for each in kind.values)
        for service in file.services_by_name.values():
            for each in service.methods:
                given = f"{'stream ' * each.client_streaming}{each.input_type.name}"
                returned = f"{'stream ' * each.server_streaming}{each.output_type.name}"
                yield f"{each.full_name}({given}) -> {returned}"


def snapshot():
    sections = {
        "python": python_names(),
        "command": commands(parser(), "ddq"),
        "exit status": (f"{code.value} {code.name}" for code in ExitCode),
        "setting": (f"{name} = {value!r}" for name, value in SETTINGS.items()),
        "metric": (
            " ".join([each.name, typing.get_type_hints(kind)[name].__name__, *each.labels])
            for kind in (Metrics, ParentMetrics)
            for name, each in specs(kind).items()
        ),
        "proto": protos(),
    }
    return "".join(
        f"{name}: {line}\n" for name, lines in sections.items() for line in sorted(lines)
    )


if __name__ == "__main__":
    SNAPSHOT.write_text(snapshot(), encoding="utf-8")
