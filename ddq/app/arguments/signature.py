"""Read the name and the parameters of any callable that is declared as a task."""

import contextlib
import functools
import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Self, get_type_hints

from ddq.app.arguments.defaults import is_default
from ddq.app.arguments.variadic import ARGS
from ddq.worker.callables import signature_of
from ddq.worker.handlers import check_handler

_VARIADIC = {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}


def name_of(function: Callable[..., object]) -> str:
    """Return the default name of a task: that of its function, or of a callable object's class."""
    while isinstance(function, functools.partial) and not hasattr(function, "__name__"):
        function = function.func
    return getattr(function, "__name__", type(function).__name__)


class Parameters:
    """The parameters of a task function, behind its decorators and partials.

    Attributes:
        bound: the names to which a ``functools.partial`` has given a value by keyword.
        by_position: the names that can be given by position, without ``*args``.
        is_wrapped: a decorator receives the call, and may tell positions from keywords.

    Raises:
        TypeError: the function cannot be a task.
    """

    def __init__(
        self, name: str, function: Callable[..., object], *, variadic: bool = False
    ) -> None:
        self._name = name
        self.bound: set[str] = set()
        self.is_wrapped = False
        self._wrappers: list[Any] = []
        self._inner: Any = function
        while isinstance(self._inner, functools.partial) or hasattr(self._inner, "__wrapped__"):
            if isinstance(self._inner, functools.partial):
                self.bound |= self._inner.keywords.keys()
                self._inner = self._inner.func
            else:
                self.is_wrapped = True
                self._wrappers.append(self._inner)
                self._inner = self._inner.__wrapped__
        if isinstance(function, classmethod):
            raise self._method_error("cls")
        check_handler(function)
        if isinstance(function, functools.partial):
            # After update_wrapper, inspect would also report the parameters that it has filled.
            function = functools.partial(function.func, *function.args, **function.keywords)
        self._function = function
        self.signature = signature_of(function)
        self._check(variadic)
        self.by_position = [
            each.name
            for each in self.signature.parameters.values()
            if each.kind is each.POSITIONAL_OR_KEYWORD
        ]
        self._names = functools.lru_cache(maxsize=64)(self._bound_names)

    def bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """Return a call's arguments by name, in the order of the parameters, or raise TypeError."""
        names, has_surplus = self._names(len(args), *kwargs)
        arguments = dict(zip(self.by_position, args, strict=False))
        if has_surplus:
            arguments[ARGS] = tuple(args[len(self.by_position) :])
        for name in names:
            arguments[name] = kwargs[name]
        return arguments

    def _bound_names(self, positional: int, *keywords: str) -> tuple[tuple[str, ...], bool]:
        """Return the keywords in their stored order, and whether ``*args`` gets any value."""
        # Signature.bind is slow, and its result depends only on the shape of a call.
        self.signature.bind(*range(positional), **dict.fromkeys(keywords))
        if ARGS in keywords:
            raise TypeError(f"the keyword {ARGS!r} is reserved; give the argument another name")
        declared = [
            name
            for name, each in self.signature.parameters.items()
            if name in keywords and each.kind not in _VARIADIC
        ]
        return tuple(dict.fromkeys([*declared, *keywords])), positional > len(self.by_position)

    def defaults_among(self, arguments: Mapping[str, object]) -> list[str]:
        """Return the names of the arguments that the function would also get if left out."""
        return [
            name
            for name, default in self._defaults.items()
            if name in arguments and is_default(arguments[name], default)
        ]

    @functools.cached_property
    def _defaults(self) -> dict[str, Any]:
        parameters = self.signature.parameters.values()
        defaults = {
            each.name: each.default for each in parameters if each.default is not each.empty
        }
        # A decorator that declares the parameter with another default would pass that one on.
        for wrapper in self._wrappers:
            with contextlib.suppress(ValueError):  # a decorator written in C has no signature
                for name, own in signature_of(wrapper, follow_wrapped=False).parameters.items():
                    is_open = name in defaults and name not in self.bound
                    if is_open and not is_default(own.default, defaults[name]):
                        del defaults[name]
        return defaults

    def annotation(self, parameter: str) -> Any:
        """Evaluate the annotation of one parameter, or "return". Others may not exist at run time.

        Raises:
            Exception: whatever the evaluation raises, usually NameError.
        """
        if parameter == "return":
            written = self.signature.return_annotation
        else:
            written = self.signature.parameters[parameter].annotation
        if written is inspect.Parameter.empty:
            return Any
        module = sys.modules.get(getattr(self._inner, "__module__", ""))
        names = getattr(self._inner, "__globals__", None) or getattr(module, "__dict__", {})
        generics = {each.__name__: each for each in getattr(self._inner, "__type_params__", ())}
        holder = SimpleNamespace(__annotations__={parameter: written})
        return get_type_hints(holder, names, generics, include_extras=True)[parameter]

    def accepts_positions(self, count: int) -> bool:
        """Return whether the outermost decorator takes so many positional arguments."""
        try:
            signature_of(self._function, follow_wrapped=False).bind_partial(*[None] * count)
        except TypeError:
            return False
        except ValueError:  # a decorator written in C has no signature
            return True
        return True

    def _check(self, variadic: bool) -> None:
        owner = getattr(self._inner, "__qualname__", "").rpartition(".")[0]
        in_class = owner and not owner.endswith("<locals>")
        for position, (name, parameter) in enumerate(self.signature.parameters.items()):
            untyped = parameter.annotation in (parameter.empty, Self, "Self")
            if in_class and position == 0 and name in {"self", "cls"} and untyped:
                raise self._method_error(name)
            if parameter.kind in _VARIADIC and not variadic:
                raise TypeError(
                    f"{self._name}: {name} is {parameter.kind.description}; declare the task with "
                    f"variadic=True, or if {name} belongs to a decorator, use functools.wraps there"
                )
            if parameter.kind is parameter.POSITIONAL_ONLY:
                raise TypeError(
                    f"{self._name}: arguments are stored by name, so {name} cannot be "
                    f"{parameter.kind.description}; make it an ordinary parameter, or if it "
                    "belongs to a decorator, use functools.wraps there"
                )

    def _method_error(self, parameter: str) -> TypeError:
        return TypeError(
            f"{self._name}: a method cannot be a task, because {parameter} cannot be stored; "
            "declare a function that takes an id and loads the object, or register a bound "
            f"method: app.task(instance.{name_of(self._inner)})"
        )
