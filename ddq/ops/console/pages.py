"""The pages that show something: topics, workers, one topic, one task, the store."""

from __future__ import annotations

import asyncio
import re
from typing import Any, NamedTuple, TypeVar

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ddq.client import Client, Page, ResultStatus, Task, TaskState, Topic
from ddq.errors import DdqError, PermissionDenied
from ddq.ops.console.overview import Overview
from ddq.ops.console.presentation import payload
from ddq.ops.console.queries import key_page, search
from ddq.ops.console.series import Series
from ddq.ops.console.views import Views, path
from ddq.ops.diagnosis.diagnosis import diagnose, read_topic, read_workers
from ddq.ops.diagnosis.summaries import Summaries, summarize

TOPICS_PER_PAGE_COUNT = 25
WORKERS_PER_TOPIC_COUNT = 50
TASKS_PER_PAGE_COUNT = 50
TRANSITIONS_PER_PAGE_COUNT = 50
STATES = {state.name.lower(): state for state in TaskState}
NOTICES = {
    "cancelled": "The task is cancelled: it will not be delivered.",
    "cancelled-running": "The task is cancelled, but it had started and may still finish.",
    "cancelled-key": "Tasks cancelled: {count}. None was running.",
    "cancelled-key-running": "Tasks cancelled: {count}. Of these, {running} had started and may "
    "still finish.",
    "limits": "The limits are saved.",
    "retention": "The retention of dead tasks is saved.",
    "rescheduled": "The task has a new due time.",
    "redriven": "{count} dead tasks were redriven, with their attempt count reset.",
    "redriven-one": "The task was redriven, with its attempt count reset.",
    "deleted": "The dead task is deleted.",
    "redriven-selected": "Dead tasks redriven: {count}.",
    "deleted-selected": "Dead tasks deleted: {count}.",
    "paused": "The topic was paused. A paused topic accepts tasks, but delivers none.",
    "resumed": "The topic was resumed.",
}


class Pages:
    """The handlers, each with the client of the person who looks."""

    def __init__(self, views: Views, series: Series) -> None:
        self._views = views
        self._series = series
        self._overview = Overview()
        self._summaries = Summaries()

    async def topics(self, request: Request, client: Client) -> Response:
        """The topics that match the filter, those in trouble first, a page at a time."""
        try:
            topics = await _all_topics(client)
        except PermissionDenied as error:
            return self._no_list(request, "Topics", error)
        self._overview.keep_only(topics)
        matching, part, values = _listing(request, topics)
        rows, unranked_count = await self._overview.rows(client, matching, part)
        for row in rows:
            if row.reading is not None:
                self._series.add(row.topic.name, row.reading.stats, row.reading.late)
        values |= {
            "title": "Topics",
            "rows": rows,
            "unranked": unranked_count,
            "series": self._series,
        }
        return self._views.render(request, "topics.html", values)

    async def workers(self, request: Request, client: Client) -> Response:
        """The workers of each topic that matches the filter, a page of topics at a time."""
        try:
            awaited = {*await client.awaited_topics()}
            topics = await _all_topics(client)
        except PermissionDenied as error:
            return self._no_list(request, "Workers", error)
        awaited -= {each.name for each in topics}
        listed: list[Topic | _Awaited] = [*map(_Awaited, sorted(awaited)), *topics]
        matching, part, values = _listing(request, listed)
        shown = matching[part]
        lists = await read_workers(client, [each.name for each in shown], WORKERS_PER_TOPIC_COUNT)
        values |= {
            "title": "Workers",
            "awaited": awaited,
            "rows": list(zip(shown, lists.values(), strict=True)),
        }
        return self._views.render(request, "workers.html", values)

    def _no_list(self, request: Request, title: str, error: PermissionDenied) -> Response:
        values = {"title": title, "message": error.message}
        return self._views.render(request, "no_list.html", values)

    async def topic(self, request: Request, client: Client) -> Response:
        """One topic: its metrics, and its tasks of a state or key, workers, shards or settings."""
        name = request.query_params.get("name", "").strip()
        key = request.query_params.get("key", "")
        view = request.query_params.get("view", "scheduled")
        view = "key" if key else view if view in {*STATES, "workers", "settings"} else "shards"
        token = request.query_params.get("page", "")
        state = STATES.get(view)
        topic, reading = await asyncio.gather(client.get_topic(name), read_topic(client, name))
        reading, why = await diagnose(client, name, reading)
        stats = reading.stats
        self._series.add(name, stats, reading.late)
        tasks: Page[Task] = Page((), "")
        if key:
            tasks = await key_page(client, name, key, TASKS_PER_PAGE_COUNT, token)
        elif state is not None:
            tasks = await client.tasks_page(
                name,
                state,
                page_size=TASKS_PER_PAGE_COUNT,
                page_token=token,
                newest_first=state is TaskState.DEAD,
            )
        values = {
            "title": name,
            "topic": topic,
            "stats": stats,
            "late": reading.late,
            "why": why,
            "workers": await client.list_workers(name) if view == "workers" else None,
            "samples": self._series.of(name),
            "views": list(STATES),
            "view": view,
            "key": key,
            "tasks": tasks.items,
            "summaries": await self._summaries.of(client, tasks.items),
            "first": not token,
            "next": tasks.next_page_token,
            "notice": _notice(request),
        }
        values["live"] = _live(request, name=name, view=view, key=key, page=token)
        return self._views.render(request, "topic.html", values)

    async def task(self, request: Request, client: Client) -> Response:
        """One task with its payload or result, and its history.

        The page updates itself with ``seen``, the task's incarnation and revision as it shows them:
        history, payload and result are read again only when they have changed.
        """
        query = request.query_params
        name, task_id = query.get("topic", "").strip(), query.get("id", "")
        topic, task = await asyncio.gather(
            client.get_topic(name), client.get_task(name, task_id, with_payload=False)
        )
        incarnation, _, revision = query.get("seen", "").partition(".")
        history, content, summary, no_history = None, None, None, ""
        is_new = incarnation != str(task.incarnation)
        has_changed = is_new or revision != str(task.revision)
        if has_changed:
            try:
                history = await client.transitions_page(
                    name, task_id, page_size=TRANSITIONS_PER_PAGE_COUNT
                )
            except DdqError as error:
                # The task can be seen and changed without its history.
                no_history = error.message
        if is_new and task.payload_size_bytes:
            full = await client.get_task(name, task_id)
            if full.payload is not None:
                content, summary = payload(full.payload), summarize(full.payload)
        else:
            (summary,) = await self._summaries.of(client, [task])
        result = None
        if has_changed and task.result_status is ResultStatus.KEPT:
            full = await client.get_task(name, task_id)
            if full.result is not None and full.incarnation == task.incarnation:
                result = payload(full.result)
        # Without a revision, the next update reads the history again.
        seen = f"{task.incarnation}.{'' if no_history else task.revision}"
        values = {
            "title": task_id,
            "topic": topic,
            "task": task,
            "history": history,
            "no_history": no_history,
            "payload": content,
            "result": result,
            "summary": summary,
            "notice": _notice(request),
            "live": _live(request, topic=name, id=task_id, seen=seen),
        }
        return self._views.render(request, "task.html", values)

    async def search(self, request: Request, client: Client) -> Response:
        """Open the task with an id or the tasks of a key; list them if there are several."""
        task_id, topic = request.query_params.get("id", ""), request.query_params.get("topic", "")
        tasks, keyed, failed = await search(client, task_id, topic)
        if not (tasks or keyed) and task_id != task_id.strip():
            # Spaces may be part of an id, but more often were pasted with it.
            tasks, keyed, failed = await search(client, task_id.strip(), topic)
        found = [*tasks, *keyed]
        if len(found) == 1 and (not failed or found[0].topic == topic):
            (task,) = found
            if keyed:
                return RedirectResponse(path("/topic", name=task.topic, key=task.key), 303)
            return RedirectResponse(path("/task", topic=task.topic, id=task.id), 303)
        values = {
            "title": task_id,
            "topic": {"name": topic},
            "tasks": tasks,
            "keyed": keyed,
            "failed": failed,
        }
        return self._views.render(request, "search.html", values)

    async def download(self, request: Request, client: Client) -> Response:
        """Send the whole payload of a task as a file, byte for byte."""
        query = request.query_params
        task = await client.get_task(query.get("topic", ""), query.get("id", ""))
        if task.payload is None:
            message = "The task has finished, and its payload was removed."
            return self._views.refusal(request, "Not found", message, 404)
        return _attachment(task.id, task.payload)

    async def download_result(self, request: Request, client: Client) -> Response:
        """Send the whole result of a task as a file, byte for byte."""
        query = request.query_params
        task = await client.get_task(query.get("topic", ""), query.get("id", ""))
        if task.result is None:
            return self._views.refusal(request, "Not found", "The task has no result.", 404)
        return _attachment(f"{task.id}-result", task.result)

    async def history(self, request: Request, client: Client) -> Response:
        """Earlier entries of a task's history."""
        query = request.query_params
        name, task_id = query.get("topic", ""), query.get("id", "")
        page = await client.transitions_page(
            name,
            task_id,
            page_size=TRANSITIONS_PER_PAGE_COUNT,
            page_token=query.get("page", ""),
        )
        values = {"topic_name": name, "task_id": task_id, "history": page}
        return self._views.render(request, "history_more.html", values)

    async def store(self, request: Request, client: Client) -> Response:
        """The nodes of the store, and what replies wait for."""
        token = request.query_params.get("page", "")
        values = {
            "title": "Store",
            "store": await client.store_status(page_token=token),
            "first": not token,
            "live": path("/store", page=token),
        }
        return self._views.render(request, "store.html", values)


class _Awaited(NamedTuple):
    """A name that has workers but no topic."""

    name: str


_Listed = TypeVar("_Listed", bound=Topic | _Awaited)


def _attachment(name: str, data: bytes) -> Response:
    name = re.sub(r"[^A-Za-z0-9_-]", "_", name)[:100]
    headers = {"Content-Disposition": f'attachment; filename="{name}.bin"'}
    return Response(data, headers=headers, media_type="application/octet-stream")


async def _all_topics(client: Client) -> list[Topic]:
    return [topic async for topic in client.list_topics(page_size=1_000)]


def _listing(
    request: Request, topics: list[_Listed]
) -> tuple[list[_Listed], slice, dict[str, Any]]:
    """Return the topics that match the filter, the page's part of them, and template values."""
    text, page = request.query_params.get("filter", ""), request.query_params.get("page", "")
    wanted = text.strip().casefold()
    matching = [topic for topic in topics if wanted in topic.name.casefold()]
    number = int(page) if re.fullmatch(r"[1-9][0-9]{0,8}", page) else 1
    end = number * TOPICS_PER_PAGE_COUNT
    values = {
        "filter": text,
        "any_topics": bool(topics),
        "first": number == 1,
        "next": number + 1 if end < len(matching) else None,
        "live": path(request.url.path, filter=text, page=page),
    }
    return matching, slice(end - TOPICS_PER_PAGE_COUNT, end), values


def _live(request: Request, **query: str) -> str:
    """Return the address that a page updates itself from, which keeps its notice."""
    notice = {field: request.query_params.get(field) for field in ("done", "count", "running")}
    return path(request.url.path, **query, **notice)


def _notice(request: Request) -> str:
    """What the action before this page has done; the query chooses only among fixed sentences."""
    text = NOTICES.get(request.query_params.get("done", ""), "")

    def number(name: str) -> str:
        digits = request.query_params.get(name, "0")
        return f"{int(digits):,}" if digits.isdecimal() and len(digits) < 16 else "0"

    return text.format(count=number("count"), running=number("running"))
