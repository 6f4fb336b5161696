"""Decides which error a request reports if it consists of several scripts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable

from ddq.errors import DdqError, WriteOutcomeUnknown


class Steps:
    """Runs a request that consists of several scripts.

    Once one script has taken effect, any error of another script is reported as an unknown outcome.

    Args:
        request: a description of the request, for error messages.
        began: whether an earlier step has already taken effect.
    """

    def __init__(self, request: str, *, began: bool = False) -> None:
        self._request = request
        self._has_effect = began

    async def take[T](self, step: Awaitable[T]) -> T:
        """Run one step.

        Raises:
            WriteOutcomeUnknown: this step failed without effect, but an earlier step took effect.
            DdqError: the step's own error, if no step has taken effect or its outcome is unknown.
        """
        return (await self.take_all([step]))[0]

    async def take_all[T](self, steps: Iterable[Awaitable[T]]) -> list[T]:
        """Run steps concurrently, and wait for all of them even if one fails.

        Raises:
            DdqError: see ``take``.
        """
        results = await asyncio.gather(*steps, return_exceptions=True)
        errors = [result for result in results if isinstance(result, BaseException)]
        done = [result for result in results if not isinstance(result, BaseException)]
        self._has_effect = self._has_effect or bool(done)
        if errors:
            raise self.judged(*errors)
        return done

    def note_effect(self) -> None:
        """Record that a step which ran outside this object has taken effect."""
        self._has_effect = True

    def judged(self, *errors: BaseException) -> BaseException:
        """Return the error to raise: a definite error only if no step can have taken effect."""
        for error in errors:
            if not isinstance(error, DdqError) or not error.definite:
                return error
        if not self._has_effect:
            return errors[0]
        unknown = WriteOutcomeUnknown(
            f"{self._request} was done in part, then failed: {errors[0]}; retry it with "
            "the same ids"
        )
        unknown.__cause__ = errors[0]
        return unknown
