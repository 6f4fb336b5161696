"""The file of the helper's socket, which the helper or its parent removes."""

import contextlib
from pathlib import Path


def remove_socket(path: str) -> None:
    """Remove a helper's socket with its folder."""
    with contextlib.suppress(OSError):
        Path(path).unlink()
        Path(path).parent.rmdir()
