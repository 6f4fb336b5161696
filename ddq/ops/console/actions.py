"""What a person changes: cancel, reschedule, redrive, delete, pause, resume, and settings.

Each ends on a page that says what was done.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ddq.client import Client, RetryPolicy, TopicSettings
from ddq.config import UNLIMITED_ATTEMPTS
from ddq.errors import DdqError, TaskLeased
from ddq.ops.console.views import FormError, SelectionError, Views, path, read_fields, read_form
from ddq.ops.diagnosis.cancels import cancel_ids, cancel_key
from ddq.ops.diagnosis.retention import purged_by

TIMEOUT_S = 15.0
"""Longer than for a page: a change is repeated during a failover, until its outcome is known."""
UNITS = {"seconds": 1, "minutes": 60, "hours": 3_600, "days": 86_400}
SIZE_UNITS = {"bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_AMOUNT_MAX = timedelta.max.total_seconds()


class Actions:
    """The handlers, each with the client of the person who asks."""

    def __init__(self, views: Views) -> None:
        self._views = views

    async def cancel(self, request: Request, client: Client) -> Response:
        """Cancel a task, also one that is running."""
        form = await read_form(request)
        topic, task_id = _task(form)
        (result,), running = await cancel_ids(
            client, topic, [task_id], revoke_lease="revoke_lease" in form, timeout_s=TIMEOUT_S
        )
        if not isinstance(result.error, TaskLeased):
            result.unwrap()
        done = "cancelled-running" if running else "cancelled"
        return _done(path("/task", topic=topic, id=task_id, done=done))

    async def cancel_by_key(self, request: Request, client: Client) -> Response:
        """Cancel the tasks of one key."""
        form = await read_form(request)
        topic, key = form.get("topic", ""), form.get("key", "")
        revoke_lease = "revoke_lease" in form
        result = await cancel_key(
            client, topic, key, revoke_lease=revoke_lease, timeout_s=TIMEOUT_S
        )
        done = "cancelled-key-running" if result.running else "cancelled-key"
        count = result.cancelled + (0 if revoke_lease else result.running)
        counts = {"count": count, "running": result.running}
        return _done(path("/topic", name=topic, key=key, done=done, **counts))

    async def reschedule(self, request: Request, client: Client) -> Response:
        """Gives a task another due time."""
        form = await read_form(request)
        topic, task_id = _task(form)
        delay, due = _duration(form, "amount", "unit"), _instant(form.get("due", ""))
        if (delay is None) == (due is None):
            raise FormError("Enter either a delay or a date and time.")
        await client.reschedule(topic, task_id, delay=delay, due=due, timeout_s=TIMEOUT_S)
        return _done(path("/task", topic=topic, id=task_id, done="rescheduled"))

    async def redrive(self, request: Request, client: Client) -> Response:
        """Gives one dead task a new run of attempts."""
        form = await read_form(request)
        topic, task_id = _task(form)
        redriven = await client.redrive(topic, [task_id], timeout_s=TIMEOUT_S)
        redriven.results[0].unwrap()
        return _done(path("/task", topic=topic, id=task_id, done="redriven-one"))

    async def redrive_all(self, request: Request, client: Client) -> Response:
        """Gives every task of a topic that is dead now a new run of attempts."""
        topic = (await read_form(request)).get("topic", "")
        redriven = await client.redrive(topic, timeout_s=TIMEOUT_S)
        done = path("/topic", name=topic, view="dead", done="redriven", count=redriven.count)
        return _done(done)

    async def delete(self, request: Request, client: Client) -> Response:
        """Ends a dead task for good."""
        form = await read_form(request)
        topic, task_id = _task(form)
        await client.delete_dead(topic, task_id, timeout_s=TIMEOUT_S)
        return _done(path("/task", topic=topic, id=task_id, done="deleted"))

    async def redrive_selected(self, request: Request, client: Client) -> Response:
        """Give the selected dead tasks a new run of attempts."""
        topic, ids = await _selection(request)
        redriven = await client.redrive(topic, ids, timeout_s=TIMEOUT_S)
        return _selection_done(
            topic, "redriven", [(each.id, each.error) for each in redriven.results]
        )

    async def delete_selected(self, request: Request, client: Client) -> Response:
        """Delete the selected dead tasks."""
        topic, ids = await _selection(request)
        deleted = await client.delete_dead_tasks(topic, ids, timeout_s=TIMEOUT_S)
        return _selection_done(
            topic, "deleted", [(each.id, each.error) for each in deleted.results]
        )

    async def delete_all(self, request: Request, client: Client) -> Response:
        """Delete every task of a topic that is dead now."""
        topic = (await read_form(request)).get("topic", "")
        count = (await client.delete_dead_tasks(topic, timeout_s=TIMEOUT_S)).count
        return _done(path("/topic", name=topic, view="dead", done="deleted-selected", count=count))

    async def set_retention(self, request: Request, client: Client) -> Response:
        """Set how long a topic keeps its dead tasks. Ask first if that would purge any."""
        form = await read_form(request)
        name, retention = form.get("topic", ""), _duration(form, "amount", "unit")
        if retention is None:
            raise FormError("Enter a retention, or 0 to keep dead tasks.")
        if "confirmed" not in form and (purged := await purged_by(client, name, retention)):
            values = {
                "title": name,
                "topic": await client.get_topic(name),
                "form": form,
                "retention": retention,
                "purged": purged,
            }
            return self._views.render(request, "retention.html", values)
        settings = TopicSettings(dead_retention=retention)
        await client.update_topic(name, settings, timeout_s=TIMEOUT_S)
        return _done(path("/topic", name=name, view="settings", done="retention"))

    async def set_limits(self, request: Request, client: Client) -> Response:
        """Change the limits of a topic that the form has a value for."""
        form = await read_form(request)
        attempts = _count(form, "max_attempts")
        size_bytes = _amount(form, "max_bytes", SIZE_UNITS.get(form.get("max_bytes_unit", "")))
        settings = TopicSettings(
            max_tasks=_count(form, "max_tasks"),
            max_bytes=None if size_bytes is None else math.ceil(size_bytes),
            max_leased=_count(form, "max_leased"),
            max_leases_per_second=_count(form, "max_leases_per_second"),
            max_run=_duration(form, "max_run", "max_run_unit"),
            default_retry_policy=(
                None if attempts is None else RetryPolicy(attempts or UNLIMITED_ATTEMPTS)
            ),
        )
        if settings == TopicSettings():
            raise FormError("Enter at least one limit.")
        topic = await client.update_topic(form.get("topic", ""), settings, timeout_s=TIMEOUT_S)
        return _done(path("/topic", name=topic.name, view="settings", done="limits"))

    async def pause(self, request: Request, client: Client) -> Response:
        """Stop the deliveries of a topic."""
        form = await read_form(request)
        topic = await client.pause_topic(form.get("topic", ""), timeout_s=TIMEOUT_S)
        return _done(path("/topic", name=topic.name, view=form.get("view"), done="paused"))

    async def resume(self, request: Request, client: Client) -> Response:
        """Resume the deliveries of a topic."""
        form = await read_form(request)
        topic = await client.resume_topic(form.get("topic", ""), timeout_s=TIMEOUT_S)
        return _done(path("/topic", name=topic.name, view=form.get("view"), done="resumed"))


async def _selection(request: Request) -> tuple[str, list[str]]:
    """Return the topic and the selected ids, or raise FormError if there are none."""
    fields = await read_fields(request)
    ids = list(dict.fromkeys(value for name, value in fields if name == "id"))
    if not ids:
        raise FormError("Select at least one task.")
    return dict(fields).get("topic", ""), ids


def _selection_done(
    topic: str, verb: str, results: Sequence[tuple[str, DdqError | None]]
) -> Response:
    """Return to the dead tasks, or raise an error that says which of them failed."""
    failed = [(task_id, error) for task_id, error in results if error is not None]
    count = len(results) - len(failed)
    if not count and len({type(error) for _, error in failed}) == 1:
        raise failed[0][1]
    if failed:
        reasons = "; ".join(f"{task_id}: {error.message}" for task_id, error in failed)
        raise SelectionError(f"{count} of {len(results)} tasks were {verb}. {reasons}")
    return _done(path("/topic", name=topic, view="dead", done=f"{verb}-selected", count=count))


def _task(form: Mapping[str, str]) -> tuple[str, str]:
    """Topic and id; the server says what is wrong with them."""
    return form.get("topic", ""), form.get("id", "")


def _amount(form: Mapping[str, str], name: str, unit_size: int | None) -> float | None:
    """Return the number in a field times the size of its unit; None if the field is empty.

    Raises:
        FormError: it is not a number of 0 or more, or the unit is unknown.
    """
    if not form.get(name):
        return None
    with contextlib.suppress(ValueError):
        if unit_size and 0 <= (amount := float(form[name]) * unit_size) < _AMOUNT_MAX:
            return amount
    raise FormError(f"{form[name]!r} is not a number, is negative or too large, or has no unit.")


def _count(form: Mapping[str, str], name: str) -> int | None:
    amount = _amount(form, name, 1)
    if amount is not None and not amount.is_integer():
        raise FormError(f"{form[name]!r} is not a whole number.")
    return None if amount is None else int(amount)


def _duration(form: Mapping[str, str], name: str, unit_name: str) -> timedelta | None:
    seconds = _amount(form, name, UNITS.get(form.get(unit_name, "")))
    return None if seconds is None else timedelta(seconds=seconds)


def _instant(text: str) -> datetime | None:
    """Return a time in ISO 8601, or raise FormError if it has no offset; None if it is empty."""
    if not text:
        return None
    with contextlib.suppress(ValueError):
        if (instant := datetime.fromisoformat(text)).tzinfo:
            return instant
    raise FormError(f"{text!r} is not a date and time with a zone.")


def _done(target: str) -> Response:
    """The page that follows: with 303 a reload of it does not repeat the change."""
    return RedirectResponse(target, 303)
