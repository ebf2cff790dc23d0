"""docs/examples/django_shop under gunicorn, on PostgreSQL."""

import json
import re
import signal
from contextlib import closing

import pytest
from deployments import LOOPBACK, Deployment

from benchmarks import servers

pytestmark = pytest.mark.slow

PRICE = 4000
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
DATABASE_OPTIONS = {"defaults": {}, "pool": {"OPTIONS": {"pool": True}}, "atomic": {"ATOMIC_REQUESTS": True}}


class Shop(Deployment):
    def __init__(self, database, folder, options):
        settings = f"from shop.settings import *\nDATABASES['default'] |= {options}\n"
        (folder / "test_settings.py").write_text(settings)
        environment = {"PGHOST": "127.0.0.1", "PGPORT": str(database.port), "PGUSER": "postgres", "SECRET_KEY": "test"}
        environment |= {"PYTHONPATH": str(folder), "DJANGO_SETTINGS_MODULE": "test_settings"}
        super().__init__("django_shop", folder, **environment)
        self.database = database
        self.accepted, self.done, self.refused = [], set(), []

    def open(self):
        self.query("CREATE DATABASE shop", "postgres")
        self.hub = self.start_hub()
        self.run("manage.py", "migrate")
        self.run("manage.py", "loaddata", "products")
        own = {"MESH_FOLDER": "state", "PEERCORE_TICKET": self.invite("ledger")}
        self.ledger = self.start("ledger", "manage.py", "ledger", MESH_LISTEN=LOOPBACK, **own)
        self.worker = self.start("worker", "manage.py", "worker", MESH_LISTEN=LOOPBACK)

    def connect(self, name="shop"):
        import psycopg  # here, so that the file can be collected without the extra `examples`

        return psycopg.connect(self.database.url, dbname=name, autocommit=True)

    def query(self, sql, name="shop"):
        with self.connect(name) as connection:
            cursor = connection.execute(sql)
            return cursor.description and cursor.fetchall()

    def ask(self, path, body=None):
        with self.request(path, body, FORM) as response:
            if response.status == 503:
                return self.refused.append(path)
            assert response.status == (200 if body is None else 202)
            return json.load(response)

    def order(self, number):
        if self.ask("/orders", f"id={number}&product=lamp&quantity={number}"):
            self.accepted.append(number)

    def poll(self, _=None):
        """Return whether all accepted orders are done."""
        for number in sorted(set(self.accepted) - self.done):
            if not (shown := self.ask(f"/orders/{number}")) or shown["status"] in ("waiting", "running"):
                return False
            assert shown == {"status": "done", "cents": number * PRICE}
            self.done.add(number)
        return True

    def until_settled(self):
        """Wait for further orders, and then until the task, the hook and the mail of each one so far have worked."""
        self.until_grown(self.accepted)
        self.check(set(self.accepted))

    def check(self, numbers):
        booked = "SELECT quantity, cents FROM shop_order JOIN shop_booking ON id = order_id WHERE state = 'billed'"
        self.until(lambda: {(each, each * PRICE) for each in numbers} <= set(self.query(booked)))

    def until_blocked(self, statement):
        waiting = f"SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '{statement}'"
        self.until(lambda: self.query(waiting))


@pytest.fixture
def shop(request, tmp_path):
    # During a reload there are six members, each with at most two connections for its jobs and four of Django.
    with (
        servers.postgres("--fsync=off", "--max_connections=50") as database,
        Shop(database, tmp_path, DATABASE_OPTIONS[request.param]) as shop,
    ):
        shop.open()
        yield shop
        assert "too many clients" not in (database.folder / "server.log").read_text()
        assert 1 < shop.max_threads <= 25
        assert shop.max_files <= 70


def restart_the_database_under_a_handler_a_hook_and_a_task(shop):
    """Locks hold each of them in a query, so that each loses its connection."""
    with closing(shop.connect()) as locks:
        locks.execute("BEGIN; LOCK shop_booking")
        shop.until_blocked("%shop_booking%")
        with shop.connect() as pause:  # so that an order is locked before its hook runs
            pause.execute("BEGIN; LOCK shop_product")
            shop.until_blocked("%shop_product%")
            locks.execute("SELECT FROM shop_order FOR UPDATE")
        shop.until_blocked('UPDATE "shop_order"%')
        locks.execute("LOCK shop_product")
        shop.until_blocked("%shop_product%")
        with shop.without(shop.database, signal.SIGINT):
            shop.until_grown(shop.refused, 1)


@pytest.mark.parametrize(
    ("shop", "options"),
    [("defaults", ""), pytest.param("pool", "--preload --threads 4", marks=pytest.mark.soak)],
    indirect=["shop"],
)
def test_no_accepted_order_is_lost_while_everything_restarts(shop, options):
    gunicorn = f"-m gunicorn --workers 2 --bind 127.0.0.1:{shop.port} --no-control-socket {options}"
    web = shop.start("web", *gunicorn.split(), ready="Booting worker", count=2)

    with shop.repeating(shop.order, shop.poll, shop.measure):
        shop.until_settled()
        shop.reload(web)
        with shop.without(shop.worker):
            shop.until_grown(shop.accepted)
            shop.reload(web)  # so that waiting jobs lose their submitters
        shop.until_settled()
        with shop.without(shop.ledger):
            shop.until_grown(shop.done)
        shop.until_settled()
        assert shop.refused == []

        with shop.without(shop.hub):
            shop.until_grown(shop.accepted)
            shop.reload(web)
            shop.until_grown(shop.refused, 1)
            assert shop.ask("/products") == {"lamp": PRICE}
        shop.until_settled()

        restart_the_database_under_a_handler_a_hook_and_a_task(shop)
        shop.until_settled()

    shop.until(shop.poll)
    shop.check(shop.accepted)
    shop.until(lambda: re.search(r"count-billed@\S+: [1-9]\d* orders are billed", shop.worker.log))
    for program in (web, shop.worker, shop.ledger):
        shop.stop(program)
    assert web.log.count("Cannot serve /orders") == len(shop.refused)
    assert "Waiting for the database: OperationalError" in shop.ledger.log
    assert re.search(r"The hook of the Bill job .* asks to be retried", shop.logs)
    assert re.search(r"Attempt \d+ of the Bill job .* asks to be retried", shop.worker.log)


BACKLOG = """
from shop.mesh import mesh, run_until_terminated
from shop.models import Order
from shop.tasks import Bill

orders = Order.objects.bulk_create(Order(str(n), "lamp" if n % 4 else "unknown", n) for n in range(400))
mesh.start()
for order in orders:
    mesh.tasks.submit(Bill(order.id))
run_until_terminated()
"""


@pytest.mark.parametrize("shop", [pytest.param("defaults", marks=pytest.mark.soak), "pool"], indirect=True)
def test_a_backlog_with_failing_tasks_leaks_no_connection(shop):
    with shop.repeating(shop.measure):
        shop.start("submitter", "manage.py", "shell", "--command", BACKLOG)
        shop.check([each for each in range(400) if each % 4])
        shop.until(lambda: shop.query("SELECT count(*) FROM shop_order WHERE state = 'failed'") == [(100,)])
    assert "Product matching query does not exist" in shop.worker.log


ATOMIC_REQUESTS_ON_PSYCOPG2 = """
import asyncio, select, sys
sys.modules["psycopg"] = None  # Django then uses psycopg2
import django
django.setup()
from django.db.backends.signals import connection_created
from django.test import Client
from shop.mesh import mesh
from shop.tasks import set_state

def submit_and_wait(task, submit=mesh.tasks.submit, **options):
    submit(task, id=options["id"]).result()  # It fails unless the order is committed.

mesh.tasks.submit = submit_and_wait
order = {"id": "3", "product": "lamp", "quantity": 3}
assert Client(SERVER_NAME="localhost").post("/orders", order).status_code == 202
mesh.stop()

def break_connection(connection, **_):
    with connection.connection.cursor() as cursor:
        cursor.execute("SET idle_session_timeout = 1")
    select.select([connection.connection], [], [])

async def run_two_hooks():
    return await asyncio.gather(set_state("3", "billed"), set_state("3", "billed"), return_exceptions=True)

connection_created.connect(break_connection)
errors = asyncio.run(run_two_hooks())
assert [type(each).__name__ for each in errors] == ["RetryLater", "RetryLater"], errors
assert type(errors[1].__cause__).__name__ == "InterfaceError", errors[1].__cause__
connection_created.disconnect(break_connection)
assert asyncio.run(run_two_hooks()) == [None, None]
"""


@pytest.mark.parametrize("shop", ["atomic"], indirect=True)
def test_the_recipe_works_with_atomic_requests_and_a_broken_psycopg2_connection(shop):
    with shop.repeating(shop.measure):
        shop.run("-c", ATOMIC_REQUESTS_ON_PSYCOPG2)
        shop.check([3])
