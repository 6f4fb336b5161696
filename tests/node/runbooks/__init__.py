"""Tests that run the commands of docs/RUNBOOKS.md."""
