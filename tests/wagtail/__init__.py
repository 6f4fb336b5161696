"""Wagtail on ddq: `make test-wagtail`. Needs Wagtail, Django 6 and Python 3.12."""
