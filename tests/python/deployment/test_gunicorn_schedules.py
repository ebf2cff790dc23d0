"""The manual's recipe for schedules that only gunicorn's workers declare."""

import re

import pytest
from deployments import EXAMPLES, Deployment

from benchmarks import servers

pytestmark = pytest.mark.slow

TASKS = """
from peercore.tasks import Task
from shop.mesh import mesh

class Report(Task):
    def process(self):
        print(self.id, "has run", flush=True)

mesh.tasks.serve(Report)
"""


def test_schedules_start_without_a_request_once_the_database_is_available(tmp_path):
    import psycopg  # here, so that the file can be collected without the `examples` extra

    page = (EXAMPLES.parent / "reference/tasks.md").read_text()
    recipe = re.search(r"### Schedules under gunicorn.*?```py\n(.*?)```", page, re.S)[1]
    recipe = recipe.replace("every=3600", "every=0.2")
    config = tmp_path / "config.py"
    config.write_text((EXAMPLES / "django_shop/gunicorn.conf.py").read_text() + recipe)
    (tmp_path / "reports").mkdir()
    (tmp_path / "reports/tasks.py").write_text(TASKS)

    with servers.postgres("--fsync=off") as database:
        environment = {"PGHOST": "127.0.0.1", "PGPORT": str(database.port), "PGUSER": "postgres", "SECRET_KEY": "test"}
        with Deployment("django_shop", tmp_path, PYTHONPATH=str(tmp_path), **environment) as shop:
            shop.start_hub()
            line = f"-m gunicorn shop.wsgi --preload --workers 2 --bind 127.0.0.1:{shop.port} --config".split()
            web = shop.start("web", *line, config, ready="Cannot start the mesh", count=2)
            with psycopg.connect(database.url, autocommit=True) as connection:
                connection.execute("CREATE DATABASE shop")
            shop.until(lambda: web.log.count("has run") >= 5)
            runs = re.findall(r"(report@\S+) has run", web.log)
            assert len(set(runs)) == len(runs)
            shop.stop(web)
