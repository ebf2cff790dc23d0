"""Log records have fields beside their text, and the configuration in the manual shows them as JSON."""

from __future__ import annotations

import ast
import functools
import json
import logging
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import peercore
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.multi_hop_router import MultiHopRouter

pytestmark = pytest.mark.integration

DOCUMENT = (Path(__file__).parents[3] / "docs/advanced/monitoring.md").read_text()
LEVELS = {"debug", "info", "warning", "error", "exception", "log"}


def find_logged_fields() -> Iterator[tuple[str, str]]:
    """Yield where a log call is and a field that it gives."""
    package = Path(peercore.__file__).parent
    for path in package.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            fields = fields_in(node)
            if fields is None or ast.unparse(fields).partition("(")[0] in ("extra", "_log_fields"):
                continue
            assert isinstance(fields, ast.Dict), f"{path}:{node.lineno}"
            for key in filter(None, fields.keys):  # None stands for `**`
                yield f"{path.relative_to(package)}:{node.lineno}", ast.literal_eval(key)


def fields_in(node: ast.AST) -> ast.expr | None:
    """Return the fields of a log call, a variable `extra`, or of a function `_log_fields`."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in LEVELS:
        return next((each.value for each in node.keywords if each.arg == "extra"), None)
    if isinstance(node, ast.Call) and ast.unparse(node.func) == "self._log":  # the outbox's takes them as keywords
        names = [ast.Constant(each.arg) for each in node.keywords if each.arg not in (None, "exc_info")]
        return ast.Dict(names, names)
    if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "extra" and isinstance(node.value, ast.Dict):
        return node.value
    if isinstance(node, ast.FunctionDef) and node.name == "_log_fields":
        return node.body[-1].value
    return None


@functools.cache
def logged_fields() -> list[tuple[str, str]]:
    return list(find_logged_fields())


def test_the_document_lists_every_field() -> None:
    section = DOCUMENT.partition("## Logs")[2].partition("\n## ")[0]
    table = section.partition("| Field | Meaning |")[2].partition("\n\n")[0]
    described = [name for row in table.splitlines() for name in re.findall(r"`(\w+)`", row.partition(" | ")[0])]
    assert described == sorted({field for _, field in logged_fields()})


def test_no_field_has_the_name_of_one_that_every_record_has() -> None:
    own = vars(logging.makeLogRecord({})).keys() | {"message", "asctime"}  # `logging` raises KeyError for them
    assert [(place, field) for place, field in logged_fields() if field in own] == []


async def test_what_was_refused_can_be_counted_by_reason(caplog: pytest.LogCaptureFixture) -> None:
    DistributedRegistry("here").on_gossip("there", {"type": "gossip_entries", "entries": [{}, {}]})
    await MultiHopRouter("here").send_message_ex("away", {"secret": 1})
    refused, not_taken = (vars(record) for record in caplog.records)
    assert (refused["node_id"], refused["reasons"]) == ("here", {"missing_field": 2})
    assert (not_taken["peer_id"], not_taken["reason"]) == ("away", "no_route")


PROGRAM = """
import asyncio, json, logging.config, pathlib
logging.config.dictConfig(json.loads(pathlib.Path("log.json").read_text()))
from peercore import Identity, Node

async def main():
    async with Node(Identity.create()) as alice, Node(Identity.create()) as bob:
        bob.on("pay", lambda message: message.payload["missing"])
        alice.add_peer(bob.peer_id, bob.addresses[0])
        try:
            await alice.request(bob.peer_id, "pay", {"card": "4111"})
        except Exception:
            print(alice.peer_id)

asyncio.run(main())
"""


def test_the_documented_configuration_writes_json_without_payloads(tmp_path: Path) -> None:
    (configuration,) = re.findall(r"```json\n(.*?)```", DOCUMENT, re.S)
    (tmp_path / "log.json").write_text(configuration)
    command = [sys.executable, "-W", "error", "-c", PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    (line,) = map(json.loads, done.stderr.splitlines())
    assert (line["levelname"], line["name"], line["message_type"]) == ("ERROR", "peercore.node", "pay")
    assert line["peer_id"] == done.stdout.strip()
    assert line["exc_info"].endswith("KeyError: 'missing'")
    assert "4111" not in done.stderr
