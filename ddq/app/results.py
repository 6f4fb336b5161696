"""Encode a return value as JSON: ``{"function": "export", "value": "orders/7.pdf"}``.

The value is converted as an argument is, and may have ``python_details``; see ddq.app.arguments.
"""

import contextlib
import inspect
import json
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from types import GeneratorType
from typing import Any, get_args, get_origin

from pydantic import ValidationError

from ddq.app.arguments.payload import (
    TYPED,
    ArgumentError,
    Codec,
    Encoded,
    problems,
    read_envelope,
    remedy,
)
from ddq.app.arguments.rejections import shortened
from ddq.app.arguments.signature import Parameters
from ddq.config import LIMITS
from ddq.errors import NoResult
from ddq.telemetry.logs import escaping_logger
from ddq.worker import Job
from ddq.worker.execution import error_text

log = escaping_logger(__name__)


class ResultMismatch(ValueError):  # noqa: N818 - named like the errors of ddq.errors
    """The task is a call of another function, or its result does not fit the return annotation."""


def to_json(record: Mapping[str, object]) -> bytes:
    """Return compact JSON, or raise TypeError or ValueError."""
    return json.dumps(record, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()


def keep(job: Job, encode: Callable[[], bytes | tuple[bytes, bytes]]) -> None:
    """Set a job's result, or drop the result if it cannot be encoded.

    Args:
        encode: returns the result, or the result and its short form.
    """
    try:
        encoded = encode()
        data, short = encoded if isinstance(encoded, tuple) else (encoded, None)
        job.set_result(data, short=short)
    except BaseException as error:  # noqa: BLE001 - the work is done, and must not be repeated
        cause = _about_value(str(error)) if type(error) is ArgumentError else error_text(error)
        job.drop_result(cause := shortened(cause))
        log.warning(
            "%(topic)s/%(task)s: the return value cannot be stored, and is dropped: %(error)s",
            {"topic": job.topic, "task": job.id, "error": cause},
        )


def _about_value(problem: str) -> str:
    """Reword an error of Codec, to which the return value is an argument."""
    return problem.replace("arguments.value", "value")


class _ValueCodec(Codec):
    max_bytes = 2 * LIMITS.result_max_bytes  # a result is a little shorter than its call

    def _too_large(self, payload: bytes) -> Encoded:
        return Encoded(payload, ())  # the job drops it, and reports its size


class ResultCodec:
    """Converts between the return values of one function and results.

    Args:
        is_own: returns whether the App knows this function under a name.

    Raises:
        TypeError: the return annotation cannot be evaluated, or has no JSON form.
    """

    def __init__(
        self, name: str, function: Callable[..., object], is_own: Callable[[str], bool]
    ) -> None:
        def holder(value: object) -> None: ...

        self._name, self._is_own = name, is_own
        parameters = Parameters(name, function, variadic=True)
        try:
            annotation = parameters.annotation("return")
            if (get_origin(annotation) or annotation) in (Awaitable, Coroutine):
                annotation = (Any, *get_args(annotation))[-1]
            holder.__annotations__ = {"value": annotation}
            self._codec = _ValueCodec(name, holder)
        except (AttributeError, NameError, SyntaxError, TypeError) as error:
            advice = remedy(error.__cause__ or error, "return its id")
            raise TypeError(f"{name}: the return value for keep_result: {advice}") from error

    def keep(self, job: Job, returned: object) -> Awaitable[None] | None:
        """Make a return value the job's result. The caller awaits the rest of an async function."""
        # Not isinstance, which would evaluate a lazy object outside ``keep``.
        if issubclass(type(returned), Awaitable | GeneratorType) and inspect.isawaitable(returned):
            return self._keep_awaited(job, returned)
        keep(job, lambda: self._encode(returned))
        return None

    async def _keep_awaited(self, job: Job, running: Awaitable[object]) -> None:
        value = await running
        keep(job, lambda: self._encode(value))

    def _encode(self, value: object) -> bytes:
        payload = self._codec.encode([value], {}).payload
        if len(payload) > self._codec.max_bytes:
            return payload
        call = json.loads(payload)
        call.update(call.pop("arguments"))
        call.pop(TYPED, None)  # every release that reads results rejects the details
        return to_json(call)

    def decode(self, label: str, result: bytes) -> Any:
        """Return the value in the result of the task ``label``, or raise ResultMismatch."""
        self._check_function(label, result)
        call = json.loads(result)
        call["arguments"] = {"value": call.pop("value")} if "value" in call else {}
        try:
            return self._codec.decode(json.dumps(call).encode())["value"]
        except ValidationError as error:
            raise ResultMismatch(
                f"the result of {label} does not fit the return annotation of {self._name}: "
                f"{_about_value(problems(error))}; let the annotation "
                "also accept the values of earlier deploys"
            ) from None

    @contextlib.contextmanager
    def hiding_others(self, label: str) -> Iterator[None]:
        """Replace an error that would show the arguments or the failure of another function."""
        try:
            yield
        except NoResult as error:
            if error.task is not None and error.task.payload is not None:
                self._check_function(label, error.task.payload)
            raise

    def _check_function(self, label: str, stored: bytes) -> None:
        try:
            name = read_envelope(stored)["function"]
        except ValidationError:
            raise ResultMismatch(
                f"{label} is no call of {self._name}; read its bytes with Client.wait"
            ) from None
        if not self._is_own(name):
            raise ResultMismatch(
                f"{label} is a call of {name}, not of {self._name}; ask that function for it"
            ) from None
