"""docs/examples/webhook_service under uvicorn, with PostgreSQL, Alembic, tinyproxy and a Standard Webhooks receiver."""

import json
import re
import threading
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from deployments import EXAMPLES, Deployment
from queue_servers import new_database, sql
from waiting import SAFETY_S

from benchmarks import servers
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.slow

MANUAL = EXAMPLES.parent / "reference/services.md"
IS_LEASED = "SELECT FROM webhooks.peercore_messages WHERE message_id = ANY($1) AND lease_until IS NOT NULL"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        import standardwebhooks  # here, so that the file can be collected without the extra `examples`

        endpoint, message_id = self.server.endpoint, self.headers["webhook-id"]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        event = standardwebhooks.Webhook(endpoint.secret).verify(body, dict(self.headers))
        endpoint.requests.append(message_id)
        status, headers = endpoint.respond(message_id)
        if status == 200 and "tinyproxy" in self.headers["Via"]:
            endpoint.accepted[message_id] = event
        self.send_response(status)
        for name, value in {"Content-Length": "0", **headers}.items():
            self.send_header(name, value)
        self.end_headers()


def accept(message_id):
    return 200, {}


@contextmanager
def endpoint():
    """A customer's server. `accepted` has the events that came through the proxy with a valid signature."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler, bind_and_activate=False) as server:
        server.request_queue_size = 100
        server.server_bind()
        server.server_activate()
        url = f"http://127.0.0.1:{server.server_port}/hooks"
        server.endpoint = SimpleNamespace(url=url, secret=None, requests=[], accepted={}, respond=accept)
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.endpoint
        finally:
            server.shutdown()


class Shop(Deployment):
    def __init__(self, database_url, folder):
        self.proxy_port = servers.free_port()
        proxy = {"EGRESS_PROXY": f"http://127.0.0.1:{self.proxy_port}", "NO_PROXY": "*"}
        super().__init__("webhook_service", folder, DATABASE_URL=database_url, **proxy)
        self.database_url = database_url

    def open(self):
        self.run("-m", "alembic", "upgrade", "head")
        self.internal = self.enter_context(endpoint())
        (self._folder / "denied").write_text(f"^{self.internal.url}\n")
        lines = ["Listen 127.0.0.1", f"Port {self.proxy_port}", 'Filter "denied"', "FilterURLs On"]
        (self._folder / "proxy.conf").write_text("\n".join([*lines, ""]))
        command = [servers.program("tinyproxy"), "-d", "-c", "proxy.conf"]
        self.proxy = self.enter_context(servers.Server(command, self._folder, self.proxy_port, ""))
        uvicorn = f"-m uvicorn app:app --port {self.port} --no-access-log".split()
        self.web = self.start("web", *uvicorn, ready="Uvicorn running on", REMINDER_DELAY="3600")

    def call(self, method, path, expected=200, **body):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=SAFETY_S)) as connection:
            connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            assert response.status == expected
            return json.load(response) if expected == 200 else None

    def add_customer(self, server=None):
        server = server or self.enter_context(endpoint())
        added = self.call("POST", "/customers", url=server.url)
        server.path, server.secret = f"/customers/{added['id']}", added["secret"]
        return server

    def order(self, customer):
        """Return the id of the new order's first webhook."""
        return f"order-{self.call('POST', f'{customer.path}/orders')['id']}-created"

    def explain(self, message_id):
        return self.call("GET", f"/webhooks/{message_id}")

    def until_accepted(self, customer, *message_ids):
        self.until(lambda: customer.accepted.keys() >= set(message_ids))


@pytest.fixture(scope="module")
def database():
    with servers.postgres() as server:
        yield server


@pytest.fixture(scope="module")
def shop(database, tmp_path_factory):
    with Shop(new_database(database), tmp_path_factory.mktemp("shop")) as shop:
        shop.open()
        yield shop


def test_an_order_sends_a_signed_webhook_and_a_reminder_unless_it_is_paid(shop):
    customer = shop.add_customer()
    paid, unpaid = (shop.call("POST", f"{customer.path}/orders")["id"] for _ in range(2))
    shop.until_accepted(customer, f"order-{paid}-created", f"order-{unpaid}-created")
    assert shop.explain(f"order-{paid}-overdue")["status"] == "scheduled"
    shop.call("POST", f"/orders/{paid}/payment")
    shop.call("GET", f"/webhooks/order-{paid}-overdue", 404)
    an_hour_later = "UPDATE webhooks.peercore_scheduled SET due_at = due_at - interval '1 h' WHERE message_id = $1"
    sql(shop.database_url, an_hour_later, reminder := f"order-{unpaid}-overdue")
    shop.until_accepted(customer, reminder)
    assert customer.accepted[reminder] == {"type": "order.overdue", "data": {"order": unpaid}}


def test_an_order_that_cannot_commit_sends_nothing(shop):
    customer = shop.add_customer()
    sql(shop.database_url, "ALTER TABLE webhooks.peercore_scheduled ADD CONSTRAINT broken CHECK (false) NOT VALID")
    shop.call("POST", f"{customer.path}/orders", 500)
    sql(shop.database_url, "ALTER TABLE webhooks.peercore_scheduled DROP CONSTRAINT broken")
    shop.until_accepted(customer, later := shop.order(customer))
    assert customer.requests == [later]


def test_a_customer_cannot_reach_what_the_proxy_refuses(shop, tmp_path):
    on_socket = "http+unix://" + str(tmp_path / "internal.sock").replace("/", "%2F")
    shop.call("POST", "/customers", 422, url=on_socket)
    message_id = shop.order(shop.add_customer(shop.internal))
    assert "403" in shop.until(lambda: shop.explain(message_id)["failed_attempts"])[0]
    assert shop.internal.requests == []


def test_a_changed_url_gets_the_backlog_without_the_old_ones_pause(shop):
    old = shop.add_customer()
    old.respond = lambda message_id: (503, {"Retry-After": "300"})
    ids = [shop.order(old) for _ in range(20)]
    assert "503 Service Unavailable" in shop.until(lambda: shop.explain(ids[0])["error"])
    shop.until(lambda: not sql(shop.database_url, IS_LEASED, ids))  # a late response would begin another pause
    with endpoint() as new:
        new.secret = old.secret
        shop.call("PUT", old.path, url=new.url)
        shop.until_accepted(new, *ids)
        shop.until(lambda: shop.explain(ids[0]) == {"status": "delivered", "error": None, "failed_attempts": []})


def test_a_deleted_customers_webhooks_become_dead_letters(shop):
    customer = shop.add_customer()
    customer.respond = lambda message_id: (503, {})
    message_id = shop.order(customer)
    shop.until(lambda: customer.requests)
    shop.call("DELETE", customer.path)
    shop.until(lambda: shop.explain(message_id)["status"] == "failed")
    expected = "DoNotRetry: the customer was deleted; last error: PeerUnavailable: 503 Service Unavailable"
    assert shop.explain(message_id)["error"] == expected


def test_a_410_stops_a_customers_webhooks_until_it_sets_its_url_again(shop):
    customer = shop.add_customer()
    customer.respond = lambda message_id: (410, {})
    ids = []
    for _ in range(2):
        ids.append(shop.order(customer))
        shop.until(lambda: shop.explain(ids[-1])["status"] == "failed")
        assert "410 Gone" in shop.explain(ids[-1])["error"]
    assert (customer.requests, shop.call("GET", customer.path)) == (ids[:1], {"status": "gone"})
    customer.respond = accept
    shop.call("PUT", customer.path, url=customer.url)
    assert shop.call("GET", customer.path) == {"status": "active"}
    shop.until_accepted(customer, shop.order(customer))


def test_a_late_410_from_the_old_url_does_not_disable_the_new_one(shop):
    old, is_released = shop.add_customer(), threading.Event()
    old.respond = lambda message_id: (410 if is_released.wait(SAFETY_S) else 500, {})
    message_id = shop.order(old)
    shop.until(lambda: old.requests)
    with endpoint() as new:
        new.secret = old.secret
        shop.call("PUT", old.path, url=new.url)
        is_released.set()
        shop.until_accepted(new, message_id)
    assert shop.call("GET", old.path) == {"status": "active"}


def test_payloads_that_always_fail_do_not_block_their_customer(shop):
    customer = shop.add_customer()
    customer.respond = lambda message_id: (502, {})
    poison = [shop.order(customer) for _ in range(10)]
    shop.until(lambda: all(shop.explain(each)["error"] for each in poison))
    customer.respond = lambda message_id: (502 if message_id in poison else 200, {})
    shop.until_accepted(customer, shop.order(customer))
    shop.call("DELETE", customer.path)


def test_no_webhook_is_lost_when_the_proxy_the_database_and_the_service_are_killed(shop, database):
    customer, is_released = shop.add_customer(), threading.Event()
    customer.respond = lambda message_id: (200 if is_released.wait(SAFETY_S) else 500, {})
    shop.proxy.kill()
    ids = [shop.order(customer) for _ in range(20)]
    assert "no connection" in shop.until(lambda: shop.explain(ids[0])["error"])

    database.kill()
    shop.proxy.start()
    shop.until(lambda: "the queue cannot" in shop.web.log)
    database.start()

    shop.until(lambda: customer.requests)
    shop.web.kill()
    customer.requests.clear()
    is_released.set()
    sql(shop.database_url, "UPDATE webhooks.peercore_messages SET lease_until = now() WHERE lease_until > now()")
    shop.web.start()
    shop.until(lambda: set(customer.requests) == set(ids))
    for message_id in ids:
        shop.until(lambda key=message_id: shop.explain(key)["status"] == "delivered")
        assert shop.explain(message_id)["failed_attempts"] == []


def test_a_failed_lookup_of_the_customer_uses_no_attempt(shop):
    customer = shop.add_customer()
    customer.respond = lambda message_id: (503, {})
    message_id = shop.order(customer)
    shop.until(lambda: shop.explain(message_id)["error"])
    sql(shop.database_url, "ALTER TABLE customers RENAME TO away")
    is_postponed = "SELECT FROM webhooks.peercore_messages WHERE message_id = $1 AND next_retry_at > now() + '3 s'"
    shop.until(lambda: sql(shop.database_url, is_postponed, message_id))
    sql(shop.database_url, "ALTER TABLE away RENAME TO customers")
    assert shop.explain(message_id)["failed_attempts"] == []
    shop.call("DELETE", customer.path)


def test_alembic_proposes_no_change(shop):
    assert "No new upgrade operations" in shop.run("-m", "alembic", "check")


async def test_the_manuals_filter_hides_a_queue_in_the_default_schema_from_alembic(postgres_server):
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext
    from sqlalchemy import MetaData, create_engine

    def dropped_tables(**options):
        engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
        with engine.connect() as connection:
            changes = compare_metadata(MigrationContext.configure(connection, opts=options), MetaData())
        engine.dispose()
        return {change[1].name for change in changes if change[0] == "remove_table"}

    async with PersistentOfflineQueue(url := new_database(postgres_server)):
        sql(url, "CREATE TABLE obsolete (id integer)")
    names = {}
    exec(re.search(r"^def include_name.*?(?=```)", MANUAL.read_text(encoding="utf-8"), re.S | re.M)[0], names)
    assert "peercore_messages" in dropped_tables()
    assert dropped_tables(include_name=names["include_name"]) == {"obsolete"}
