"""Load the fields of a SQLModel row that a commit has expired, which pydantic would leave out."""

import contextlib
import copy
import sys
from typing import Any

from pydantic import BaseModel

from ddq.telemetry.logs import escaping_logger

log = escaping_logger("ddq.app.function")

# SQLModel does not validate a table, so other types would arrive changed.
_JSON_TYPES = {type(None), bool, int, float, str, list, dict}


def is_table_row(value: object) -> bool:
    """Return whether a value is an instance of a SQLModel with ``table=True``."""
    is_table = isinstance(value, BaseModel) and value.model_config.get("table")
    return bool(is_table) and hasattr(value, "__table__")


def with_expired_fields(row: Any) -> Any:
    """Return a copy of the row with its expired fields, or the row itself if it has none."""
    state = sys.modules["sqlalchemy"].inspect(row)
    expired = state.expired_attributes - vars(row).keys()
    if not (names := [name for name in type(row).model_fields if name in expired]):
        return row
    loaded = copy.copy(row)
    stored = _stored(state, names).items()
    vars(loaded).update({name: value for name, value in stored if type(value) in _JSON_TYPES})
    if missing := [name for name in names if name not in vars(loaded)]:
        log.warning(
            "this %(model)s would arrive without its expired fields %(fields)s; "
            "pass the row's id and load it in the task",
            {"model": type(row).__name__, "fields": ", ".join(missing)},
        )
    return loaded


def _stored(state: Any, names: list[str]) -> dict[str, Any]:
    """Return the values in the database, or no values if the row's session cannot load them."""
    sa, session = sys.modules["sqlalchemy"], state.session
    if not state.persistent or state.async_session is not None:
        return {}
    keys = zip(state.mapper.primary_key, state.identity, strict=True)
    query = sa.select(*(getattr(state.class_, name) for name in names))
    query = query.where(*(column == value for column, value in keys))
    # A transaction that stayed open would make the caller's next begin() raise.
    transaction = contextlib.nullcontext if session.in_transaction() else session.begin
    try:
        with transaction():
            connection = session.connection(bind_arguments={"mapper": state.mapper})
            return dict(zip(names, connection.execute(query).one(), strict=True))
    except sa.exc.SQLAlchemyError:
        log.exception("could not load an expired %(model)s", {"model": state.class_.__name__})
        return {}
