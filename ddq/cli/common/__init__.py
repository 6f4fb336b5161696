"""Flags, output and exit statuses that the commands share. This package imports no command."""
