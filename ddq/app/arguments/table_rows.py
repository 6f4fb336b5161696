"""Load the fields of a SQLModel row that a commit has expired, which pydantic would leave out."""

import contextlib
import copy
import sys
from typing import Any

from ddq.app.arguments.rejections import RejectedError


def is_table(kind: type) -> bool:
    """Return whether a class is a SQLModel with ``table=True``."""
    return hasattr(kind, "__table__") and bool(getattr(kind, "model_config", {}).get("table"))


def with_expired_fields(row: Any) -> Any:
    """Return the row or a copy of it with all its fields, or raise RejectedError."""
    sa = sys.modules["sqlalchemy"]
    state, kind = sa.inspect(row), type(row)
    names = [name for name in kind.model_fields if name not in vars(row)]
    if not (names and state.has_identity):
        return row
    error = RejectedError(
        f"this {kind.__name__} would arrive without {', '.join(names)}, which its session cannot "
        "load here; pass the row's id and load it in the task, or refresh the row first"
    )
    if not state.persistent or state.async_session is not None:
        raise error
    keys = zip(state.mapper.primary_key, state.identity, strict=True)
    query = sa.select(*(getattr(kind, name) for name in names))
    query = query.where(*(column == value for column, value in keys))
    loaded, session = copy.copy(row), state.session
    try:
        # A transaction that stayed open would make the caller's next begin() raise.
        with contextlib.nullcontext() if session.in_transaction() else session.begin():
            connection = session.connection(bind_arguments={"mapper": state.mapper})
            vars(loaded).update(zip(names, connection.execute(query).one(), strict=True))
    except sa.exc.SQLAlchemyError:
        raise error from None
    return loaded
