"""Keep the tasks that this process has declared. A payload can name no other function."""

import importlib
import sys
from collections.abc import Iterable
from types import ModuleType

from django.conf import settings
from django.tasks import Task
from django.tasks.exceptions import InvalidTask
from django.utils.module_loading import autodiscover_modules

tasks: dict[str, Task] = {}
"""The latest declaration of each dotted path."""

_seen: set[tuple[object, bool]] = set()


def declare(task: Task) -> None:
    """Record a task, unless it is a copy that ``Task.using`` has made."""
    if _identity(task) not in _seen:
        tasks[task.module_path] = task
        _seen.add(_identity(task))


def check_path(task: Task) -> None:
    """Raise InvalidTask unless a worker would find this function under the task's path."""
    path = task.module_path
    if task.func.__module__ == "__main__" or "<lambda>" in path:
        raise InvalidTask(
            f"a worker cannot find {path} by its name; declare the task with def, in a module "
            "that the worker can import"
        )
    if _identity(tasks[path]) != _identity(task):
        raise InvalidTask(
            f"two different tasks are called {path}, and a worker would run the later one; give "
            "each task a function with a name of its own"
        )


def discover(modules: Iterable[str]) -> None:
    """Import these modules, each Django app's ``tasks`` and the URLconf, and record their tasks."""
    autodiscover_modules("tasks")
    if urlconf := getattr(settings, "ROOT_URLCONF", None):
        importlib.import_module(urlconf)
    for name in modules:
        importlib.import_module(name)
    # The backends of the backport django_tasks have a Task class of their own.
    classes = (Task, getattr(sys.modules.get("django_tasks.base"), "Task", Task))
    # A task of another backend reaches ddq through using(backend=...), which only its producer
    # calls. isinstance and vars would evaluate lazy objects and lazy modules.
    for module in sys.modules.copy().values():
        if issubclass(type(module), ModuleType):
            for value in object.__getattribute__(module, "__dict__").copy().values():
                if issubclass(type(value), classes):
                    declare(value)


def _identity(task: Task) -> tuple[object, bool]:
    return task.func, task.takes_context
