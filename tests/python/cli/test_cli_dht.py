"""``python -m peercore dht``, as processes."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from dht_nodes import ANY_PORT, network
from typer.testing import CliRunner

from peercore.cli.dht import app

pytestmark = pytest.mark.integration

DHT = [sys.executable, "-m", "peercore", "dht"]


async def test_the_commands_share_a_network_with_programs(tmp_path: Path) -> None:
    file = tmp_path / "bootstrap_nodes.json"

    async def run(*words: str) -> tuple[int, str]:
        command, environ = [*DHT, *words, "--listen", ANY_PORT], {**os.environ, "PEERCORE_BOOTSTRAP_FILE": str(file)}
        done = await asyncio.to_thread(subprocess.run, command, env=environ, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    with subprocess.Popen([*DHT, "serve", "--listen", ANY_PORT], stdout=subprocess.PIPE) as serve:  # noqa: ASYNC220
        try:
            assert serve.stdout is not None
            async with network() as net:
                net.seeds = [json.loads(serve.stdout.readline())["address"]]
                file.write_text(json.dumps({"local_bootstrap": [{"dht_endpoint": net.seeds[0][6:]}]}))
                agent = await net.add_agent("ocr")
                await agent.dht.set("text", "grün\x1b[2J")
                stored, text, missing, found = await asyncio.gather(
                    run("set", "n", "42", "--bootstrap", agent.address),
                    run("get", "text"),
                    run("get", "missing"),
                    run("find", "ocr"),
                )
                assert (stored, await agent.dht.get("n")) == ((0, ""), "42")
                assert text == (0, "grün\\x1b[2J\n")
                assert missing == (1, "peercore dht: no value for the key 'missing'\n")
                assert json.loads(found[1])["peer_id"] == agent.node.peer_id
        finally:
            serve.terminate()
    assert serve.returncode == 0
    file.write_text("[]")
    code, said = await run("get", "k")
    assert (code, "no bootstrap node: pass --bootstrap" in said) == (2, True)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["set", "k", "ü" * 4069], "8138 bytes"),
        (["set", "k", "\udcff"], "not UTF-8"),
        (["set", "\udcff", "v"], "not UTF-8"),
        (["get", "\udcff"], "not UTF-8"),
        (["find", "\udcff"], "not UTF-8"),
    ],
)
def test_a_text_that_the_dht_cannot_hold_is_wrong_usage(words: list[str], said: str) -> None:
    done = CliRunner().invoke(app, words)
    assert (done.exit_code, said in done.output) == (2, True), done.output
