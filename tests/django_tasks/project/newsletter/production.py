from datetime import timedelta

from ddq.client import RetryPolicy

INSTALLED_APPS = ["newsletter", "ddq.outbox.django"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "db.sqlite3",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60},
    }
}
TASKS = {
    "default": {
        "BACKEND": "ddq.django_tasks.DdqBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "topic_prefix": "newsletter.",
            "max_run": timedelta(minutes=5),
            "tasks": {"newsletter.tasks.welcome": {"retry_policy": RetryPolicy(max_attempts=20)}},
        },
    }
}
