"""Wagtail on ddq: `make test-wagtail`. Needs Wagtail and Django 6."""
