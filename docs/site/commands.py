"""Writes a page for each command that docs/reference/commands.md lists, from the texts that `--help` prints."""

import inspect
import re
from collections.abc import Iterator
from typing import Any

from pages import DOCS, Sources, rows

from peercore.cli import app, run
from peercore.cli.commands import command_of
from peercore.cli.program import PROGRAM

ENTRY = DOCS / "reference/commands.md"


def write_commands(sources: Sources) -> None:
    """Add the pages, and report each command that the entry page lacks."""
    commands = {f"peercore {name}": each for name, each in command_of(app.app).commands.items()}
    for title, _ in rows(ENTRY.read_text("utf-8")):
        command = commands.pop(title)
        if command.name == "run":  # it parses its arguments without typer
            text = f"# {title}\n\n{_verbatim(run.HELP)}"
        else:
            text = "\n\n".join(_describe(title, app.load_part(command.name) if command.name in app.PARTS else command))
        sources.add_generated(ENTRY, title, f"{command.name}.md", text + "\n")
    sources.problems += [f"docs/reference/commands.md does not list `{title}`" for title in commands]


def _describe(title: str, command: Any) -> Iterator[str]:
    context = command.context_class(command, info_name=title)
    yield f"{'#' * title.count(' ')} {title}"
    yield _verbatim(" ".join([title, *command.collect_usage_pieces(context)]))
    yield from _paragraphs(command.help)
    for names, text in filter(None, (each.get_help_record(context) for each in command.params)):
        yield f"`{names}`\n: {_plain(text)}" if text else f"`{names}`\n: &nbsp;"
    yield from _paragraphs(command.epilog)
    for name, each in getattr(command, "commands", {}).items():
        if not each.hidden:
            yield from _describe(f"{title} {name}", each)


def _paragraphs(text: str | None) -> Iterator[str]:
    for paragraph in filter(None, inspect.cleandoc(text or "").split("\n\n")):
        prose, examples = re.split(r"(?m)^(?=Examples?:)|\Z", paragraph.lstrip("\b\n"), maxsplit=1)
        # A line of \b keeps the line breaks in a terminal. Here only lines that are laid out in columns need that.
        yield _verbatim(prose) if re.search(r"^ |\S  +\S", prose, re.M) else _plain(prose)
        if examples:
            heading, _, lines = examples.partition(":")
            yield f"{heading}:\n\n{_verbatim(inspect.cleandoc(lines))}"


def _verbatim(text: str) -> str:
    return f"```text\n{text.replace(PROGRAM, 'peercore').rstrip()}\n```"


def _plain(text: str) -> str:
    """Return a help text as Markdown: flags become code, and no other character has a special meaning."""
    pattern = r"(`[^`]+`)|(?<![\w-])(--[a-z][\w-]*)|([][\\*_<>#&{|])"
    return re.sub(
        pattern, lambda found: found[1] or (f"`{found[2]}`" if found[2] else f"\\{found[3]}"), " ".join(text.split())
    )
