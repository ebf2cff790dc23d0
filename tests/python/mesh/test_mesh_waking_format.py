"""Subscriptions, origins and pauses, and the kept sample of version 1."""

import random
import shutil
import sqlite3
from contextlib import closing
from email.utils import formatdate
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from mesh_commands import own_folders  # noqa: F401
from push_service import Browser
from typer.testing import CliRunner
from yarl import URL

from peercore import Identity, Mesh
from peercore.cli.mesh import app
from peercore.mesh.wake import push, waker
from peercore.mesh.wake.pace import pause_after_failure
from peercore.mesh.wake.subscription import Subscription, read_origins, signing_key_of

SAMPLE = Path(__file__).parents[2] / "data/mesh_wake/wake_1.db"
BEN = Identity.from_seed(bytes([2]) * 32)
GOOD = Browser("https://push.invalid/s3cret").subscription


def read(endpoint):
    return Subscription.from_browser(GOOD | {"endpoint": endpoint}, BEN)


def test_the_kept_sample_opens_and_the_key_stays_the_same(tmp_path):
    with closing(sqlite3.connect(shutil.copy(SAMPLE, tmp_path))) as db:
        kept = waker._load(db)[BEN.peer_id]
    assert (kept.subscription.origin, kept.subscription.path) == ("https://push.invalid:8443", "/up/abc?up=1")
    assert (push.checked(kept.subscription).signing_key, kept.pushed) == (signing_key_of(BEN), "ann.01")
    assert push.public_key_of(signing_key_of(BEN)) == (
        "BHFQPo0DHMGF9ioheCtMkqnvSnQFbL1YJ8Y3cJKsChtEaeJwul54sqvMTt0joZzoDp_DZVGJG9XFB6XC0JdhiB0"
    )


@pytest.mark.parametrize(
    ("endpoint", "origin"),
    [
        ("HTTPS://Push.Invalid:443/A?b=%2f", "https://push.invalid"),
        ("https://push.invalid", "https://push.invalid"),
        ("https://push.invalid//other.invalid/@x", "https://push.invalid"),
        ("https://push.invalid:80/", "https://push.invalid:80"),
        ("http://push.invalid:443/", "http://push.invalid:443"),
        ("https://push.invalid.other.invalid/", "https://push.invalid.other.invalid"),
        ("http://[::1]:81/", "http://[::1]:81"),
    ],
)
def test_an_origin_is_scheme_host_and_port(endpoint, origin):
    assert [read(endpoint).origin] == read_origins(origin.upper() + "/") == [origin]


@pytest.mark.parametrize(
    "endpoint",
    [
        *(
            f"https://push.invalid{rest}/s3cret"
            for rest in ("@other.invalid", ":443@other.invalid", "\\@other.invalid")
        ),
        *(f"https://push.invalid{rest}/s3cret" for rest in ("#@other.invalid", "%2f", ":0", ":65536", ":", "\n", "/ ")),
        *("https://u:s3cret@push.invalid/", "https://pu\u017fh.invalid/", "https:///s3cret", "ftp://push.invalid/"),
        pytest.param("https://push.invalid/" + "s3cret" * 700, id="long"),
    ],
)
def test_an_odd_endpoint_is_refused_and_not_quoted(endpoint):
    with pytest.raises(ValueError, match="endpoint must be") as raised:
        read(endpoint)
    assert "s3cret" not in str(raised.value)


def test_other_parsers_find_the_same_host_in_whatever_is_taken():
    chance, taken = random.Random(1), 0
    pieces = ["a.invalid", "B", "/", "/", ":", "8", "443", "@", "\\", "#", "?", "%2f", ".", "[", "::1", "]", " ", "\t"]
    for _ in range(5000):
        try:
            found = read("https://" + "".join(chance.choices(pieces, k=chance.randint(1, 6))))
        except ValueError:
            continue
        taken, ours, posted = taken + 1, urlsplit(found.origin), URL(found.origin + found.path, encoded=True)
        assert (posted.raw_host, posted.port, posted.user) == (ours.hostname, ours.port or 443, None)
    assert taken > 100


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"wake": "s3cret"}, TypeError, "Web Push subscription dict"),
        ({"wake": {"endpoint": GOOD["endpoint"]}}, ValueError, "Web Push subscription dict"),
        ({"wake": GOOD | {"keys": GOOD["keys"] | {"auth": "s3cret!"}}}, ValueError, "auth must be in base64url"),
        ({"wake": GOOD | {"keys": GOOD["keys"] | {"auth": "s3cret"}}}, ValueError, "auth must have 16 bytes, not 4"),
        ({"wake": GOOD | {"keys": GOOD["keys"] | {"p256dh": "B" * 87}}}, ValueError, "point of the curve"),
        ({"wake": GOOD, "folder": None}, ValueError, "needs a state directory"),
        ({"push_origins": ["https://push.invalid"]}, ValueError, "requires a hub with a state directory"),
        ({"push_origins": ["https://push.invalid"], "hub": True, "folder": None}, ValueError, "with a state directory"),
        ({"push_origins": [GOOD["endpoint"]], "hub": True}, ValueError, "not 'https://push.invalid/…'"),
        ({"push_origins": "https://*.invalid", "hub": True}, ValueError, "expected an origin"),
        ({"push_origins": True, "hub": True}, TypeError, "list of strings"),
        ({"push_origins": [f"https://h{n}.invalid" for n in range(33)], "hub": True}, ValueError, "limit is 32"),
    ],
)
def test_bad_arguments_are_named_without_a_secret(options, error, words):
    with pytest.raises(error, match=words) as raised:
        Mesh(**{"folder": "member", "create": True, **options})
    assert "s3cret" not in str(raised.value)


def test_the_command_passes_its_origins_on():
    result = CliRunner().invoke(app, ["up", "--create", "--push-origin", "https://push.invalid"])
    assert result.exit_code
    assert "requires a hub with a state directory" in result.output


async def test_a_file_of_a_later_version_is_refused():
    hub = Mesh("hub", create=True, hub=True, listen="tcp://127.0.0.1:0")
    with closing(sqlite3.connect("hub/wake.db")) as db:
        db.execute("PRAGMA user_version = 2")
    with pytest.raises(OSError, match=r"wake\.db .* version 2"):
        await hub.start()


@pytest.mark.parametrize(
    ("failures", "retry_after", "pause"),
    [
        *[(0, "120", 120), (0, formatdate(1_000_300, usegmt=True), 300), (0, "9" * 5000, 86_400)],
        *[(0, "0", 1), (3, "0", 8), (0, formatdate(5), 1)],
        *[(0, None, 60), (1, "soon", 120), (1000, "-1", 900), (0, "nan", 60)],
    ],
    ids=lambda value: str(value)[:16],
)
def test_the_pause_after_a_failure_follows_retry_after_within_bounds(failures, retry_after, pause):
    assert pause_after_failure(failures, retry_after, now=1_000_000) == pause
