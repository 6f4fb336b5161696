"""Import the Apps that ``ddq work MODULE:APP...`` names."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import io
import os
import sys
import traceback
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING

import typer

from ddq.cli.common.exits import UsageError, complain
from ddq.cli.work.loaded_settings import LoadedSettings, has_flag
from ddq.client import Access
from ddq.client.access import VARIABLES
from ddq.telemetry.logs import keeping_loggers

if TYPE_CHECKING:
    from ddq.app import App, AppGroup


def load_apps(
    targets: Sequence[str], context: typer.Context, address: str, access: Access
) -> tuple[AppGroup, str, Access]:
    """Import Apps and AppGroups, and return them with the address and access of their worker.

    Flags override these Apps' arguments, which override the environment as they do in a producer.
    """
    from ddq.app import AppGroup  # noqa: PLC0415 - other commands need not load pydantic
    from ddq.app.connection import Connection  # noqa: PLC0415

    settings = LoadedSettings(context, address, access)
    # Before the import, which may already enqueue.
    Connection.resolve = settings.of_app
    apps = [app for target in targets for app in _import_apps(target)]
    try:
        group = AppGroup(*apps)
    except ValueError as error:
        raise UsageError(str(error)) from None
    settings.freeze()
    address, access = settings.of_command()
    if ignored := ", ".join(sorted(VARIABLES[name] for name in settings.ignored())):
        complain(
            f"ignoring {ignored}, which the application loaded, since the command has its own "
            "server or credentials; to use such a variable, set it for the command"
        )
    first = group.apps[0]
    for app in group.apps:
        if app.address is None or has_flag(context, "address"):
            app.address = address
        if app.access is None or settings.has_access_flag:
            app.access = access
        app.close()
        _check_same_connection(first, app)
    return group, first.address or address, first.access or access


def _check_same_connection(first: App, other: App) -> None:
    if first.address != other.address:
        difference, flags = f"addresses ({first.address} and {other.address})", "--address"
    elif first.access != other.access:
        difference, flags = "tokens or TLS settings", "--token-file and the TLS flags"
    else:
        return
    raise UsageError(
        f"the Apps {first.topic} and {other.topic} have different {difference}, but a worker has "
        f"one connection; run a `ddq work` for each App, or override both with {flags}"
    )


def import_app(target: str) -> App:
    """Import the App that MODULE:APP names, from the current folder."""
    app, *others = _import_apps(target)
    if others:
        raise UsageError(f"{target} is a group of Apps; name one of its Apps")
    return app


def _import_apps(target: str) -> Sequence[App]:
    from ddq.app import App, AppGroup  # noqa: PLC0415 - other commands need not load pydantic

    module, _, name = target.partition(":")
    is_backend = module == "django.tasks"
    if not (is_backend or all(part.isidentifier() for part in (*module.split("."), name))):
        raise UsageError(f"{target!r} is neither a topic nor MODULE:APP, such as shop.tasks:app")
    # A task's print would otherwise reach a log file late, or never if the worker is killed.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    try:
        sys.path.insert(0, str(Path.cwd()))
    except FileNotFoundError:
        raise UsageError(
            "the working folder was removed; start the command again in the application's folder"
        ) from None
    if is_backend:
        return _import_django_tasks(name)
    try:
        imported = _import_with_django(module)
        app = getattr(imported, name, None)
    except Exception as error:  # noqa: BLE001 - the application's code may raise anything
        if not (isinstance(error, ImportError) and f"{module}.".startswith(f"{error.name}.")):
            traceback.print_exc()
        hint = ""
        if module.endswith(".py") and Path(module).is_file():
            hint = f"; leave out the suffix: ddq work {module.removesuffix('.py')}:{name}"
        raise UsageError(f"cannot import {module} from {Path.cwd()}: {error}{hint}") from None
    if isinstance(app, AppGroup):
        return app.apps
    if not isinstance(app, App):
        raise UsageError(f"{module} has no ddq.app.App called {name!r}{_name_clash(imported)}")
    return [app]


def _import_django_tasks(name: str) -> Sequence[App]:
    """Return the Apps of ALIAS or ALIAS/QUEUE in Django's TASKS setting."""
    try:
        from ddq.django_tasks import worker_apps  # noqa: PLC0415 - needs Django 6
    except ImportError as error:
        raise UsageError(str(error)) from None
    from django.core.exceptions import ImproperlyConfigured  # noqa: PLC0415

    if not os.environ.get("DJANGO_SETTINGS_MODULE"):
        raise UsageError(
            f"django.tasks:{name} needs the project's settings; set DJANGO_SETTINGS_MODULE, such "
            "as shop.settings"
        )
    alias, slash, queue = name.partition("/")
    try:
        _set_up_django()
        with keeping_loggers():
            return worker_apps(queue if slash else None, backend=alias)
    except Exception as error:  # noqa: BLE001 - the application's code may raise anything
        if not isinstance(error, ImproperlyConfigured):
            traceback.print_exc()
        raise UsageError(f"cannot load django.tasks:{name} from {Path.cwd()}: {error}") from None


def _name_clash(imported: ModuleType) -> str:
    """Return advice if the current folder has a file that another module of that name hides."""
    own = Path(f"{imported.__name__}.py")
    origin = getattr(imported, "__file__", None)
    if not own.is_file() or (origin and Path(origin).resolve() == own.resolve()):
        return ""
    return f"; that name belongs to {origin or 'a built-in module'}, so rename {own}"


def _import_with_django(module: str) -> ModuleType:
    """Import a module, and set Django up if DJANGO_SETTINGS_MODULE is set."""
    # The module may load a .env file that the settings need. If the settings are really broken,
    # its import or the second setup raises their error.
    with contextlib.suppress(_SettingsError):
        _set_up_django()
    with keeping_loggers():
        imported = importlib.import_module(module)
    # The module may also set the variable itself.
    _set_up_django()
    return imported


class _SettingsError(Exception):
    """Django's settings cannot be loaded."""


@keeping_loggers()
def _set_up_django() -> None:
    name = os.environ.get("DJANGO_SETTINGS_MODULE")
    if not name or importlib.util.find_spec("django") is None:
        return
    import django  # noqa: PLC0415 - not a dependency of ddq
    from django.apps import apps  # noqa: PLC0415
    from django.conf import settings  # noqa: PLC0415

    if apps.ready:
        return
    try:
        _ = settings.INSTALLED_APPS  # loads the settings
    except Exception as error:
        raise _SettingsError(f"cannot load DJANGO_SETTINGS_MODULE={name}: {error!r}") from error
    django.setup()
