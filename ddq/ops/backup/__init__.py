"""Backups of topics: the file, saving, and restoring through temporary keys."""
