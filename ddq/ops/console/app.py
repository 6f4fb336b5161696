"""The application: which page or action an address has, and who may have it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ddq.client import Client
from ddq.errors import DdqError, Unauthenticated
from ddq.ops.console.actions import Actions
from ddq.ops.console.pages import Pages
from ddq.ops.console.security import Shield
from ddq.ops.console.series import Series
from ddq.ops.console.sessions import Sessions, SignInError
from ddq.ops.console.triage_pages import TriagePages
from ddq.ops.console.views import (
    STATIC,
    FormError,
    SelectionError,
    Views,
    is_page,
    page_of,
    path,
    read_form,
    referring_page,
)
from ddq.ops.diagnosis.diagnosis import diagnose_failure

Handler = Callable[[Request, Client], Awaitable[Response]]

RELOAD = '<!doctype html><meta http-equiv="refresh" content="0"><title>ddq</title>'
COOKIE_MAX_S = 400 * 86_400
"""The most that browsers allow. Sessions ends a sign-in, because it knows when that was used."""
UNSENT = "Nothing was done, because you were signed out. Sign in and retry."


class Console:
    """Signs browsers in, and gives each request the client of its browser.

    Args:
        cookie: its name; browsers do not tell the ports of one host apart.
        secure: whether browsers reach the console by TLS.
    """

    def __init__(
        self, sessions: Sessions, views: Views, series: Series, *, cookie: str, secure: bool
    ) -> None:
        self._sessions = sessions
        self._views = views
        self._cookie = cookie
        self._secure = secure
        pages, actions = Pages(views, series), Actions(views)
        triage = TriagePages(views)
        self.routes = [
            Route("/", self._signed_in(pages.topics)),
            Route("/topic", self._signed_in(pages.topic)),
            Route("/task", self._signed_in(pages.task)),
            Route("/task/history", self._signed_in(pages.history)),
            Route("/task/payload", self._signed_in(pages.download)),
            Route("/task/result", self._signed_in(pages.download_result)),
            Route("/search", self._signed_in(pages.search)),
            Route("/workers", self._signed_in(pages.workers)),
            Route("/store", self._signed_in(pages.store)),
            Route("/task/cancel", self._signed_in(actions.cancel), methods=["POST"]),
            Route("/task/reschedule", self._signed_in(actions.reschedule), methods=["POST"]),
            Route("/task/redrive", self._signed_in(actions.redrive), methods=["POST"]),
            Route("/task/delete", self._signed_in(actions.delete), methods=["POST"]),
            Route("/topic/redrive", self._signed_in(actions.redrive_all), methods=["POST"]),
            Route("/topic/delete-dead", self._signed_in(actions.delete_all), methods=["POST"]),
            Route("/topic/cancel-key", self._signed_in(actions.cancel_by_key), methods=["POST"]),
            Route("/topic/retention", self._signed_in(actions.set_retention), methods=["POST"]),
            Route("/topic/limits", self._signed_in(actions.set_limits), methods=["POST"]),
            Route("/topic/pause", self._signed_in(actions.pause), methods=["POST"]),
            Route("/topic/resume", self._signed_in(actions.resume), methods=["POST"]),
            Route("/dead/redrive", self._signed_in(actions.redrive_selected), methods=["POST"]),
            Route("/dead/delete", self._signed_in(actions.delete_selected), methods=["POST"]),
            Route("/dead/summary", self._signed_in(triage.summary)),
            Route("/dead/redrive-matches", self._signed_in(triage.redrive), methods=["POST"]),
            Route("/dead/delete-matches", self._signed_in(triage.delete), methods=["POST"]),
            Route("/livez", _is_up),
            Route("/readyz", _is_up),
            Route("/sign-in", self._sign_in, methods=["GET", "POST"]),
            Route("/sign-out", self._sign_out, methods=["POST"]),
            Mount("/static", _Unchanging(StaticFiles(directory=STATIC))),
        ]

    def _signed_in(self, handler: Handler) -> Callable[[Request], Awaitable[Response]]:
        """An endpoint that has a client; without one the browser is sent to sign in."""

        async def endpoint(request: Request) -> Response:
            session_id = request.cookies.get(self._cookie)
            client = await self._sessions.client_of(session_id)
            request.state.signed_in = self._sessions.is_signed_in(session_id)
            if client is None:
                return self._to_sign_in(request)
            try:
                return await handler(request, client)
            except Unauthenticated:
                # Its token was revoked, or has expired.
                await self._sessions.sign_out(session_id)
                return self._to_sign_in(request)
            except DdqError as error:
                why = await diagnose_failure(client, error) if request.method == "GET" else None
                return self._views.error(request, error, why)
            except FormError as error:
                return self._views.refusal(request, "Nothing was done", str(error), 400)
            except SelectionError as error:
                return self._views.refusal(request, "Some tasks failed", str(error), 409)

        return endpoint

    def _to_sign_in(self, request: Request) -> Response:
        if "hx-request" in request.headers:
            # A page that updates itself: it is loaded again as a whole, and then comes here.
            return Response(status_code=401, headers={"HX-Refresh": "true"})
        if request.headers.get("sec-fetch-site") == "cross-site":
            # A link on another site, such as an alert's: the browser holds the cookie back for that
            # request, and sends it when the page loads itself again.
            return HTMLResponse(RELOAD)
        # An action or a download returns to the page that it was started from.
        wanted = page_of(request.url) or referring_page(request)
        unsent = "yes" if wanted and request.method == "POST" else ""
        query = {"next": wanted if wanted != "/" else "", "unsent": unsent}
        return RedirectResponse(path("/sign-in", **query), 303)

    async def not_found(self, request: Request, _error: Exception) -> Response:
        """For an address that is none of the console's."""
        return self._views.refusal(request, "Not found", "There is no such page.", 404)

    async def failed(self, request: Request, _error: Exception) -> Response:
        """For a bug; Starlette logs it, and nothing of it is shown."""
        message = "This is a bug in the console. The console's log has the details."
        return self._views.refusal(request, "The page could not be displayed", message, 500)

    async def _sign_in(self, request: Request) -> Response:
        wanted = request.query_params.get("next", "")
        message = UNSENT if "unsent" in request.query_params else ""
        values = {"title": "Sign in", "message": message, "next": wanted}
        if request.method != "POST":
            return self._views.render(request, "sign_in.html", values)
        try:
            session_id = await self._sessions.sign_in((await read_form(request)).get("token", ""))
        except (SignInError, FormError) as error:
            return self._views.render(
                request, "sign_in.html", values | {"message": str(error)}, 401
            )
        except DdqError as error:
            return self._views.render(
                request, "sign_in.html", values | {"message": error.message}, 503
            )
        await self._sessions.sign_out(request.cookies.get(self._cookie))
        # Only to a page of the console: a link from elsewhere could name any address.
        response = RedirectResponse(wanted if is_page(wanted) else "/", 303)
        response.set_cookie(
            self._cookie, session_id, max_age=COOKIE_MAX_S, httponly=True, samesite="strict",
            secure=self._secure,
        )  # fmt: skip
        return response

    async def _sign_out(self, request: Request) -> Response:
        await self._sessions.sign_out(request.cookies.get(self._cookie))
        response = RedirectResponse("/sign-in", 303)
        response.delete_cookie(self._cookie, httponly=True, samesite="strict", secure=self._secure)
        return response


async def _is_up(_: Request) -> Response:
    """For probes. Whether the server answers does not matter: the pages say when it does not."""
    return PlainTextResponse("ok\n")


class _Unchanging:
    """Files whose address changes when they do."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_kept(message: Message) -> None:
            if message["type"] == "http.response.start" and message["status"] < 300:
                message["headers"].append(
                    (b"cache-control", b"public, max-age=31536000, immutable")
                )
            await send(message)

        await self._app(scope, receive, send_kept)


def application(console: Console, *, local: bool) -> ASGIApp:
    """The console behind what protects the browser; see Shield."""
    handlers = {404: console.not_found, 500: console.failed}
    return Shield(Starlette(routes=console.routes, exception_handlers=handlers), local=local)
