INSTALLED_APPS = ["newsletter"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}

INSTALLED_APPS += ["ddq.outbox.django"]
TASKS = {
    "default": {
        "BACKEND": "ddq.django_tasks.DdqBackend",
        "QUEUES": ["default", "mail"],
    }
}
# Only on SQLite, so that the site and the worker wait for each other's writes:
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 60}
