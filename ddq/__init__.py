"""ddq: a distributed delay queue over gRPC, kept in Valkey or Redis."""

from ddq import _compat

__version__ = "0.10.0"

_compat.install()
