"""ddq: a distributed delay queue over gRPC, kept in Valkey or Redis."""

__version__ = "0.10.0"
