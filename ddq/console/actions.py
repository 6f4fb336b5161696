"""What a person changes: cancel, reschedule, redrive, delete, pause, resume, and the retention.

Each ends on a page that says what was done.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ddq.client import Client, TopicSettings
from ddq.console.views import FormError, SelectionError, path, read_fields, read_form
from ddq.errors import DdqError

TIMEOUT_S = 15.0
"""Longer than for a page: a change is repeated during a failover, until its outcome is known."""
UNITS = {
    "seconds": timedelta(seconds=1),
    "minutes": timedelta(minutes=1),
    "hours": timedelta(hours=1),
    "days": timedelta(days=1),
}


class Actions:
    """The handlers, each with the client of the person who asks."""

    async def cancel(self, request: Request, client: Client) -> Response:
        """Ends a task before it is delivered."""
        form = await read_form(request)
        topic, task_id = _task(form)
        revoke_lease = "revoke_lease" in form
        await client.cancel(topic, task_id, revoke_lease=revoke_lease, timeout_s=TIMEOUT_S)
        return _done(path("/task", topic=topic, id=task_id, done="cancelled"))

    async def cancel_by_key(self, request: Request, client: Client) -> Response:
        """Cancel the tasks of one key."""
        form = await read_form(request)
        topic, key = form.get("topic", ""), form.get("key", "")
        result = await client.cancel_by_key(
            topic, key, revoke_lease="revoke_lease" in form, timeout_s=TIMEOUT_S
        )
        done = "cancelled-key-running" if result.running else "cancelled-key"
        counts = {"count": result.cancelled, "running": result.running}
        return _done(path("/topic", name=topic, key=key, done=done, **counts))

    async def reschedule(self, request: Request, client: Client) -> Response:
        """Gives a task another due time."""
        form = await read_form(request)
        topic, task_id = _task(form)
        await client.reschedule(topic, task_id, delay=_duration(form), timeout_s=TIMEOUT_S)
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
        """Set how long a topic keeps its dead tasks."""
        form = await read_form(request)
        settings = TopicSettings(dead_retention=_duration(form))
        topic = await client.update_topic(form.get("topic", ""), settings, timeout_s=TIMEOUT_S)
        return _done(path("/topic", name=topic.name, view="settings", done="retention"))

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


def _duration(form: Mapping[str, str]) -> timedelta:
    """Return the duration in the fields ``amount`` and ``unit``.

    Raises:
        FormError: it is not a number of a known unit.
    """
    unit = UNITS.get(form.get("unit", ""))
    try:
        amount = float(form.get("amount", ""))
        if unit is None or not amount >= 0:
            raise ValueError
        return amount * unit
    except (ValueError, OverflowError):
        raise FormError("Enter a number of 0 or more, and choose a unit.") from None


def _done(target: str) -> Response:
    """The page that follows: with 303 a reload of it does not repeat the change."""
    return RedirectResponse(target, 303)
