"""The helper process, which owns the ddq client of a Celery process and its forks."""
