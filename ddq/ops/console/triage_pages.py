"""The summary of a topic's dead tasks, and the actions on the tasks of one function or error."""

from __future__ import annotations

import asyncio
import secrets
from collections import OrderedDict
from collections.abc import Mapping
from functools import partial

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ddq.client import Client, Topic
from ddq.ops.console.actions import TIMEOUT_S
from ddq.ops.console.pages import TASKS_PER_PAGE_COUNT
from ddq.ops.console.views import FormError, SelectionError, Views, path, read_form
from ddq.ops.diagnosis.causes import Selection
from ddq.ops.diagnosis.summaries import Summaries
from ddq.ops.diagnosis.triage import SCAN_DEFAULT_COUNT, Match, Scan, groups, unchanged_tasks

SCAN_MAX_COUNT = 50_000
"""The highest limit of a scan. The console keeps the id of each scanned task in memory."""
SCANS_MAX_COUNT = 8
"""The number of recently used scans that the console keeps."""
STEP_S = 0.5
"""A request continues a scan or an action for about this long, and then shows the progress."""
_PAGE = "/dead/summary"


class TriagePages:
    """The handlers. A scan or an action advances only while its page is open."""

    def __init__(self, views: Views) -> None:
        self._views = views
        self._summaries = Summaries()
        self._scans: OrderedDict[str, tuple[Scan, asyncio.Lock]] = OrderedDict()

    async def summary(self, request: Request, client: Client) -> Response:
        """Show the progress of a scan; after its end the groups, or the tasks of a selection."""
        query = request.query_params
        name, here = query.get("topic", ""), partial(path, _PAGE, **_address(query))
        topic = await client.get_topic(name)
        if (kept := self._find(topic, query)) is None:
            scan_id = secrets.token_urlsafe(12)
            scan = await Scan.begin(client, name, Selection(), SCAN_DEFAULT_COUNT)
            self._scans[scan_id] = scan, asyncio.Lock()
            if len(self._scans) > SCANS_MAX_COUNT:
                self._scans.popitem(last=False)
            return _reload(request) or RedirectResponse(here(scan=scan_id), 303)
        scan, lock = kept
        async with lock:
            scan.limit_count = max(scan.limit_count, min(_number(query, "limit"), SCAN_MAX_COUNT))
            clock = asyncio.get_running_loop().time
            end_s = clock() + STEP_S
            while not scan.has_ended:
                await scan.step(client)
                if clock() >= end_s:
                    break
        values = {"title": f"Dead tasks of {name}", "topic": topic, "scan": scan, "here": here}
        if not scan.has_ended:
            return self._views.render(request, "triage.html", values | {"live": here()})
        if reload := _reload(request):
            return reload
        selection, matches = _selected(scan, query)
        start = _number(query, "start")
        end = start + TASKS_PER_PAGE_COUNT
        rows = groups(matches)
        tasks = await unchanged_tasks(client, name, matches[start:end]) if selection else []
        values |= {
            "fields": _address(query),
            "selection": selection,
            "count": len(matches),
            "groups": rows[start:end],
            "tasks": tasks,
            "summaries": await self._summaries.of(client, tasks),
            "start": start,
            "next": end if end < len(matches if selection else rows) else None,
            "next_limit": min(scan.limit_count + SCAN_DEFAULT_COUNT, SCAN_MAX_COUNT),
            "notice": _notice(query),
        }
        return self._views.render(request, "triage.html", values)

    async def redrive(self, request: Request, client: Client) -> Response:
        """Redrive the scanned tasks of one function or error."""
        return await self._change(request, client, "redriven")

    async def delete(self, request: Request, client: Client) -> Response:
        """Delete the scanned tasks of one function or error."""
        return await self._change(request, client, "deleted")

    async def _change(self, request: Request, client: Client, verb: str) -> Response:
        form = await read_form(request)
        if (kept := self._find(await client.get_topic(form.get("topic", "")), form)) is None:
            raise FormError("The console no longer has this scan. Go back and reload the page.")
        scan, lock = kept
        async with lock:
            selection, matches = _selected(scan, form)
            # Another tab may have continued the scan since the dialog named its count.
            if not selection or len(matches) != _number(form, "count"):
                raise FormError("The selected tasks have changed. Go back and reload the page.")
            changes = await scan.change(
                client, matches, delete=verb == "deleted", timeout_s=TIMEOUT_S, duration_s=STEP_S
            )
        count = _number(form, "changed") + changes.count
        skipped = _number(form, "skipped") + changes.skipped_count
        left = len(matches) - changes.count - changes.skipped_count
        if changes.error and not count:
            raise changes.error
        if changes.error:
            raise SelectionError(
                f"Tasks {verb}: {count:,}. Left: {left:,}. {changes.error.message}"
            )
        if left:
            values = {
                "title": f"Dead tasks of {scan.topic.name}",
                "topic": scan.topic,
                "action": request.url.path,
                "verb": verb,
                "fields": _address(form) | {"count": left, "changed": count, "skipped": skipped},
            }
            return self._views.render(request, "triage_progress.html", values)
        done = path(
            _PAGE,
            topic=scan.topic.name,
            scan=form["scan"],
            done=verb,
            count=count,
            skipped=skipped or None,
        )
        if "hx-request" in request.headers:
            return Response(headers={"HX-Redirect": done})
        return RedirectResponse(done, 303)

    def _find(self, topic: Topic, fields: Mapping[str, str]) -> tuple[Scan, asyncio.Lock] | None:
        """Return the scan that a request names, or None if it is not kept.

        Args:
            topic: as the person who asks has read it, since a scan may be another person's.
        """
        scan_id = fields.get("scan", "")
        kept = self._scans.get(scan_id)
        if kept is None or kept[0].topic.name != topic.name:
            return None
        self._scans.move_to_end(scan_id)
        return kept


def _reload(request: Request) -> Response | None:
    """Make a page that shows progress load itself again, which stops its updates."""
    return Response(headers={"HX-Refresh": "true"}) if "hx-request" in request.headers else None


def _address(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields that name a scan and a selection."""
    return {name: fields.get(name, "") for name in ("topic", "scan", "function", "error")}


def _selected(scan: Scan, fields: Mapping[str, str]) -> tuple[Selection, list[Match]]:
    function, error = fields.get("function"), fields.get("error")
    selection = Selection((function,) if function else (), (error,) if error else ())
    return selection, [match for match in scan.matches if match.cause in selection]


def _number(fields: Mapping[str, str], name: str) -> int:
    digits = fields.get(name, "")
    return int(digits) if digits.isdecimal() and len(digits) < 16 else 0


def _notice(query: Mapping[str, str]) -> str:
    """Return the result of the action before this page."""
    if query.get("done") not in {"redriven", "deleted"}:
        return ""
    text = f"Dead tasks {query['done']}: {_number(query, 'count'):,}."
    if skipped := _number(query, "skipped"):
        text += f" Skipped, because they have changed since the scan: {skipped:,}."
    return text
