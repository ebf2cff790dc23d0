"""Every example in the README, the guides and the docstrings runs, and every link leads somewhere."""

import asyncio
import importlib.metadata
import json
import os
import re
import sqlite3
import subprocess
import sys
import textwrap
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path

import pytest
from agents import record
from manual_examples import CLASSES_WITH_EXAMPLES, PAGES, ROOT, docstring_example, programs_of
from queue_command import mixed_file
from stack_process import copy_stack

from benchmarks.servers import free_port

README = (ROOT / "README.md").read_text()
PYTHON_BLOCKS = [block for page in PAGES for block in programs_of(page)]
TWO_PROCESSES = [block for block in PYTHON_BLOCKS if block.startswith(("# workers.py", "# client.py"))]
MIGRATION = ROOT / "docs/reference/migration.md"
# Of the other pages, the commands that need only the files of the `stack` fixture and the ports 7400 and 7500.
SELF_CONTAINED = r"(?:queue|registry) ls data/|(?:node --listen|node ping|onion --join) tcp://127.0.0.1:7[45]00"
COMMANDS = re.findall(r"^python -m peercore .*", README, re.M) + [
    line
    for page in PAGES[1:]
    for line in re.findall(rf"^(?:python -m )?peercore (?:{SELF_CONTAINED}).*", page.read_text(), re.M)
]
SERVES = re.compile(r"peercore (run|node --|onion --)")
RELAY = "python -m peercore onion --listen tcp://127.0.0.1:7500"  # the relay that `onion --join` joins
ENVIRONMENT = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "UVICORN_PORT": "0"}


def test_the_pages_have_python_examples() -> None:
    assert len(PYTHON_BLOCKS) >= 8


@pytest.mark.integration
@pytest.mark.parametrize(
    "block", [each for each in PYTHON_BLOCKS if each not in TWO_PROCESSES], ids=lambda block: block.split("\n")[0]
)
def test_a_python_example_runs_without_a_warning(block: str, tmp_path: Path) -> None:
    command = [sys.executable, "-W", "error", "-c", block]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    assert result.stderr == ""


@pytest.mark.integration
@pytest.mark.parametrize("block", programs_of(ROOT / "README.md"), ids=lambda block: block.split("\n")[1])
def test_a_readme_example_prints_what_its_comments_say(block: str, tmp_path: Path) -> None:
    expected = re.findall(r"print\(.*\) +# (.*)", block)
    assert expected
    command = [sys.executable, "-c", block]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    assert result.stdout.splitlines() == expected


def dispatcher_ending_with(lines):
    """Return the README's dispatcher, with more lines at the end of its `main`."""
    return programs_of(ROOT / "README.md")[0].replace("# queued\n", "# queued\n" + textwrap.indent(lines, " " * 8))


@pytest.mark.integration
def test_the_readmes_fragment_streams_in_its_dispatcher(tmp_path):
    (fragment,) = re.findall(r"```py\n(.*?)```", README, re.S)
    test_a_readme_example_prints_what_its_comments_say(dispatcher_ending_with(fragment), tmp_path)


SLOW_JOBS = """
running, quick_ran = [], asyncio.Event()

async def call(job, capability, priority=5):
    if capability == "quick":
        quick_ran.set()
    elif capability == "slow":
        running.append(capability)
        await quick_ran.wait()
        await asyncio.sleep(0.3)
    return "done"

async def serve():
    await asyncio.gather(*(queue.enqueue("acme", "slow/acme", "job", {"kind": "slow"}) for _ in range(40)))
    while len(running) < 16:
        await asyncio.sleep(0.01)
    await queue.enqueue("acme", "quick/acme", "job", {"kind": "quick"})
    await quick_ran.wait()

router = type("Router", (), {"call": call})
asyncio.run(main())
print(len(running) + 1)
"""


@pytest.mark.integration
def test_in_the_short_dispatcher_a_slow_kind_blocks_no_other_and_a_stop_lets_jobs_finish(tmp_path):
    program = dispatcher_ending_with("await serve()\n")
    command = [sys.executable, "-c", program.replace("asyncio.run(main())", SLOW_JOBS)]
    result = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=60, check=True)
    [path] = tmp_path.rglob("jobs.db")
    with closing(sqlite3.connect(path)) as database:
        [delivered] = database.execute("SELECT count(*) FROM messages WHERE status = 'delivered'").fetchone()
    assert delivered == int(result.stdout.split()[-1]) > 16


def test_the_example_with_two_processes_prints_what_its_comment_says() -> None:
    port = str(free_port())
    workers, client = ([sys.executable, "-W", "error", "-c", block.replace("8468", port)] for block in TWO_PROCESSES)
    with subprocess.Popen(workers, stdout=subprocess.PIPE, text=True) as running:
        try:
            assert running.stdout is not None
            assert running.stdout.readline() == "ready\n"
            result = subprocess.run(client, capture_output=True, text=True, timeout=60, check=True)
        finally:
            running.kill()
    assert result.stdout == "3.0\n"


async def respond_ok(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b'HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n{"ok": true}')
    writer.close()


@pytest.mark.integration
@pytest.mark.parametrize("class_name", CLASSES_WITH_EXAMPLES)
async def test_a_docstring_example_prints_what_its_comments_say(class_name: str, tmp_path: Path) -> None:
    program = docstring_example(class_name)
    expected = re.findall(r"print\(.*\)  # (.*)", program)
    assert expected

    # The connection pool's example calls a server on port 8001.
    async with await asyncio.start_server(respond_ok, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        command = [sys.executable, "-W", "error", "-c", program.replace(":8001", f":{port}")]
        result = await asyncio.to_thread(
            subprocess.run, command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
        )

    assert result.stderr == ""
    assert result.returncode == 0
    assert result.stdout.splitlines() == expected


def test_the_recipes_for_frameworks_are_excerpts_of_the_tested_applications() -> None:
    page = (ROOT / "docs/mesh/frameworks.md").read_text().partition("## In a web server")[2]
    recipes = re.findall(r'```python title="(.*?)"\n(.*?)```', page, re.S)
    assert len(recipes) == page.count("```") // 2 > 0
    for name, text in recipes:
        assert f"\n{text}" in "\n" + (ROOT / "docs/examples" / name).read_text(), name


def test_documented_names_are_there_after_a_plain_import(tmp_path: Path) -> None:
    left_out = ("changelog.md", "api.md")  # `make docs` imports what api.md lists
    text = "".join(page.read_text() for page in PAGES if page.name not in left_out and page.parent.name != "formats")
    names = set(re.findall(r"(?<!from )\bpeercore(?:\.[A-Za-z]\w*)+", text)) | {"peercore.services.rate_limiter"}
    names -= {"peercore.json", "peercore.posix", "peercore.service"}  # files
    names -= {"peercore.notify"}  # a setting of PostgreSQL
    names -= {"peercore.schedule"}  # the prefix of a job's key
    assert "peercore.cbor" in names
    code = f"""
import peercore
for name in {sorted(names)}:
    found = peercore
    for part in name.split(".")[1:]:
        assert part in dir(found), name
        found = getattr(found, part)
assert not hasattr(peercore, "nothing") and not hasattr(peercore, "__main__")
"""
    subprocess.run([sys.executable, "-W", "error", "-c", code], cwd=tmp_path, check=True)


def test_the_example_of_new_code_prints_what_its_comments_say(tmp_path: Path) -> None:
    (block,) = [block for block in PYTHON_BLOCKS if "check_many" in block]
    result = subprocess.run([sys.executable, "-c", block], cwd=tmp_path, capture_output=True, text=True, check=True)
    first, second, third = result.stdout.splitlines()
    assert first.startswith("(True, {'limit': 60, 'remaining': 1,")
    assert second == "True"
    assert third == "[False, True]"


@pytest.fixture
def stack(tmp_path: Path) -> Path:
    """A stack that has the files which the commands name."""
    stack: Path = copy_stack(tmp_path)
    for folder in ("PATH/TO", "data/agents"):
        (stack / folder).mkdir(parents=True)
    (stack / "PATH/TO/APP").symlink_to(stack)
    (stack / "data/agents/registry.json").write_text(json.dumps({"services": [record("grün")]}))
    mixed_file(stack / "data/offline_queue.db")
    return stack


@pytest.mark.integration
def test_the_commands_run_one_after_the_other(stack: Path) -> None:
    ports = {"7400": free_port(), "7500": free_port()}
    assert len(COMMANDS) >= 4
    with ExitStack() as running:
        for line in (RELAY, *COMMANDS):
            here = re.sub("|".join(ports), lambda port: str(ports[port[0]]), line)
            process = running.enter_context(
                subprocess.Popen(
                    ["sh", "-c", f"exec {here}"],
                    cwd=stack,
                    env=ENVIRONMENT,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    text=True,
                )
            )
            running.callback(process.kill)
            if SERVES.search(line):
                assert process.stdout is not None
                assert any("://127.0.0.1:" in said for said in process.stdout), line  # where it listens
            else:
                output = process.communicate(timeout=60)[0]
                assert process.returncode == 0, output


def test_two_variables_do_what_run_does(stack: Path) -> None:
    (script,) = re.findall(r"```sh\n(.*?)```", MIGRATION.read_text(), re.S)
    done = subprocess.run(["sh", "-ec", script], cwd=stack, env=ENVIRONMENT, capture_output=True, text=True, check=True)
    (report,) = json.loads(done.stdout)
    assert report["one_module"]
    assert "peercore/services" in report["bare"]


def test_the_readme_installs_what_its_commands_need() -> None:
    (extra,) = re.findall(r'^pip install "\.\[(\w+)\]"', README, re.M)
    needed = importlib.metadata.requires("peercore") or []
    for package in ("typer", "rich"):
        assert [each for each in needed if each.startswith(package) and f"extra == '{extra}'" in each.replace('"', "'")]


def test_make_targets_that_the_readme_names_exist() -> None:
    makefile = "".join(path.read_text() for path in (ROOT / "Makefile", *ROOT.glob(".ci/make/*.mk")))
    named = set(re.findall(r"^make (?:[A-Z_]+=\S+ )*([a-z-]+)", README, re.M)) | {"bench", "sanitize", "fuzz", "lint"}
    assert {"demo", "test"} <= named
    for target in named:
        assert re.search(rf"^{target}:", makefile, re.M), target


@pytest.mark.parametrize("guide", ["services", "mesh"])
def test_each_page_of_a_guide_leads_to_the_next(guide: str) -> None:
    folder = ROOT / "docs" / guide
    names = re.findall(rf"^\d+\. \[.*\]\({guide}/(.*)\)", (ROOT / "docs/index.md").read_text(), re.M)
    assert sorted(names) == sorted(page.name for page in folder.glob("*.md"))
    for name, following in pairwise(names):
        assert (folder / name).read_text().endswith(f"]({following}).\n"), name


def heading_anchors(page: Path) -> set[str]:
    """Return the anchors that a Markdown page's headings get."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.M)
    return {re.sub(r"[^\w\- ]", "", heading).strip().lower().replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    """In the repository. `make docs` checks the site, where some links lead to generated pages instead."""
    for link, anchor in re.findall(r"\]\(([^)#:]+)(?:#([^)]*))?\)", page.read_text()):
        assert (page.parent / link).exists(), link
        assert not anchor or anchor in heading_anchors(page.parent / link), f"{link}#{anchor}"
