"""The backend for django.tasks: `make test-django`. Needs Django 6."""
