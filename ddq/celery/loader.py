"""Lets an environment variable load the transport into an application that cannot be edited."""

from typing import Any

from celery.loaders import get_loader_cls


class Loader:
    """The value of ``CELERY_LOADER``: ``ddq.celery:Loader``.

    Celery imports it before it reads the settings, and the import registers the scheme ``ddq``.
    The application then gets the loader that it has without the variable.
    """

    def __new__(cls, app: Any, **options: object) -> Any:
        """Return the application's own loader."""
        # Without -A, Celery makes this application, and its loader reads celeryconfig.py.
        is_implicit = app.main == "default" and not app.fixups and not app.set_as_current
        own = type(app).loader_cls or ("default" if is_implicit else "app")
        kind = get_loader_cls(own)
        return (get_loader_cls("app") if kind is cls else kind)(app=app, **options)
