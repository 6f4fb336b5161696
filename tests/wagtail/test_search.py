"""A new Wagtail site works with the settings of the manual."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

WORK = ["-c", "import sys; from ddq.cli import main; sys.exit(main())", "work"]
PUBLISH_AND_SEARCH = """
import os, time
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from home.models import HomePage
from wagtail.signals import page_published
from ddq.client import SyncClient
from ddq.outbox.django.models import Row

def wait_for_tasks():
    with SyncClient(os.environ["DDQ_ADDRESS"]) as client:
        while True:
            if not Row.objects.exists():
                counts = client.stats("default").counts
                assert not counts.dead
                if counts.succeeded == counts.enqueued:
                    return
            time.sleep(0.2)

def delay_commit(**_):
    assert connection.in_atomic_block
    time.sleep(0.5)  # lets a task that was sent too early read the old title

home = HomePage.objects.get()
pages = [home.add_child(instance=HomePage(title=f"Draft {n}", live=False)) for n in range(6)]
for page in pages:
    page.title = f"Walrus {page.pk}"
    page.save_revision()
wait_for_tasks()

page_published.connect(delay_commit)
browser = Client()
browser.force_login(User.objects.create_superuser("editor"))
ids = [page.pk for page in pages]
browser.post("/admin/bulk/wagtailcore/page/publish/", query_params={"id": ids})
assert HomePage.objects.live().filter(pk__in=ids).count() == 6
wait_for_tasks()
print("found", len(HomePage.objects.live().search("walrus")))
"""


def python(*arguments):
    return subprocess.check_output([sys.executable, *arguments], text=True)


@pytest.mark.timeout(540)
def test_pages_that_are_published_in_bulk_are_found(ddq_queue, pytestconfig, tmp_path, monkeypatch):
    manual = (pytestconfig.rootpath / "docs/DJANGO.md").read_text()
    examples = re.findall(r"```python\n(.*?)```", manual, flags=re.DOTALL)
    monkeypatch.chdir(tmp_path)
    python(Path(sys.executable).with_name("wagtail"), "start", "cms", ".")
    with Path("cms/settings/base.py").open("a") as settings:
        settings.write(next(each for each in examples if "TASKS = " in each))
        (options,) = re.findall(r'`"OPTIONS": (.*?)`', manual.partition("### Wagtail")[2])
        settings.write(f'TASKS["default"]["OPTIONS"] = {options}\n')
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "cms.settings.dev")
    python("manage.py", "migrate")
    command = [sys.executable, *WORK, "django.tasks:default", "--concurrency=16"]
    with subprocess.Popen(command) as worker:
        try:
            assert python("manage.py", "shell", "-v0", "-c", PUBLISH_AND_SEARCH) == "found 6\n"
        finally:
            worker.kill()
