"""Templates, errors and forms: what every page and action of the console uses."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.datastructures import URL
from starlette.requests import Request
from starlette.responses import HTMLResponse

from ddq import __version__, errors
from ddq.errors import DdqError
from ddq.ops.console.presentation import FILTERS
from ddq.ops.diagnosis.late_causes import Explanation

FOLDER = Path(__file__).parent
STATIC = FOLDER / "static"
FORM_MAX_BYTES = 65_536
_PAGE = re.compile(r"/(topic|task|workers|store|search|dead/summary)?(\?.*)?")

_STATUSES: tuple[tuple[type[DdqError], int, str], ...] = (
    (errors.Unauthenticated, 401, "Sign in"),
    (errors.PermissionDenied, 403, "Your token does not allow this"),
    (errors.NotFound, 404, "Not found"),
    (errors.InvalidArgument, 400, "The server does not accept this request"),
    (errors.AlreadyExists, 409, "Nothing was done"),
    (errors.FailedPrecondition, 409, "Nothing was done"),
    (errors.Aborted, 409, "Nothing was done"),
    (errors.OutcomeUnknown, 504, "The change may or may not have been made"),
    (errors.ResourceExhausted, 503, "The server is busy"),
    (errors.Unimplemented, 501, "This server does not support that action"),
    (errors.Unavailable, 503, "The store does not answer"),
    (errors.TransportError, 503, "The server does not answer"),
)


class FormError(Exception):
    """A form cannot be used; the message is for the person who sent it."""


class SelectionError(Exception):
    """An action failed for some of the selected tasks; the message names them."""


def status_of(error: DdqError) -> tuple[int, str]:
    """The HTTP status and the heading for an error of the API."""
    for kind, status, heading in _STATUSES:
        if isinstance(error, kind):
            return status, heading
    return 500, "The server returned an error"


def path(page: str, /, **query: object) -> str:
    """A page with its query; what is empty is left out.

    Topics and ids are in the query, since a path of ``..`` would be another page.
    """
    given = {key: value for key, value in query.items() if value not in {None, ""}}
    return f"{page}?{urlencode(given)}" if given else page


def is_page(address: str) -> bool:
    """Return whether a path and query are those of a page, and not of a download or an action."""
    return _PAGE.fullmatch(address) is not None


def page_of(url: URL) -> str:
    """Return the path and query of an address if they are those of a page, else nothing."""
    address = f"{url.path}?{url.query}".removesuffix("?")
    return address if is_page(address) else ""


def referring_page(request: Request) -> str:
    """Return the page of the console that a request was started from, if there is one."""
    address = request.headers.get("referer", "").partition(f"//{request.url.netloc}")[2]
    return address if is_page(address) else ""


class Views:
    """Renders the templates.

    Args:
        address: of the server, for the pages to show.
    """

    def __init__(self, address: str) -> None:
        self._environment = Environment(
            loader=FileSystemLoader(FOLDER / "templates"),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        self._environment.filters.update(FILTERS)
        self._environment.globals.update(
            path=path, address=address, version=__version__, static=_static_version()
        )
        # All of them now: an upgrade may replace the files while this process runs.
        for name in self._environment.list_templates():
            self._environment.get_template(name)

    def render(
        self, request: Request, template: str, values: Mapping[str, Any], status: int = 200
    ) -> HTMLResponse:
        """A page; ``live`` among the values is the address that it updates itself from."""
        signed_in = getattr(request.state, "signed_in", False)
        context: dict[str, Any] = {
            "live": None,
            "signed_in": signed_in,
            "title": "",
            "failed": status >= 500,
            "origin": referring_page(request) if request.method == "POST" else "",
        }
        context |= values
        return HTMLResponse(self._environment.get_template(template).render(context), status)

    def error(
        self, request: Request, error: DdqError, why: Explanation | None = None
    ) -> HTMLResponse:
        """The page for an error of the API; while the server does not answer, it tries again.

        Args:
            why: the failure of the store that caused the error, if there is one.
        """
        status, heading = status_of(errors.Unavailable(error.message) if why else error)
        message = error.message
        if isinstance(error, errors.Unimplemented) and "upgrade" not in message:
            # gRPC's own message for an RPC that the server lacks has no remedy.
            message += f" (upgrade the servers to ddq {__version__})"
        values = {
            "title": heading,
            "heading": heading,
            "message": message,
            "why": why,
            # Never a download, whose bytes would be inserted as HTML.
            "live": page_of(request.url) if status >= 500 else None,
        }
        return self.render(request, "error.html", values, status)

    def refusal(self, request: Request, heading: str, message: str, status: int) -> HTMLResponse:
        """The page for what the console itself does not accept."""
        values = {"title": heading, "heading": heading, "message": message}
        return self.render(request, "error.html", values, status)


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields of a form; of several with one name, the last. See read_fields."""
    return dict(await read_fields(request))


async def read_fields(request: Request) -> list[tuple[str, str]]:
    """Return the name and value of each field of a form.

    Raises:
        FormError: it is too large, or not a form.
    """
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > FORM_MAX_BYTES:
            raise FormError(f"The form is larger than {FORM_MAX_BYTES} bytes.")
    try:
        return parse_qsl(body.decode(), keep_blank_values=True, max_num_fields=100)
    except ValueError as error:
        raise FormError("The form is malformed. Reload the page and try again.") from error


def _static_version() -> str:
    """Changes with any of the files, so that a browser keeps them until then."""
    digest = hashlib.sha256()
    for file in sorted(STATIC.rglob("*.*")):
        digest.update(file.read_bytes())
    return digest.hexdigest()[:12]
