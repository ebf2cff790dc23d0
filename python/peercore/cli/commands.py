"""Helpers for defining typer commands, so that all of them treat help texts, paths and usage errors alike."""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, get_args, get_type_hints

import typer

from peercore.base.paths import user_path


def option(metavar: str, text: str, callback: Callable[[Any], Any] | None = None) -> Any:
    """Return an option whose help text names its default itself."""
    return typer.Option(metavar=metavar, help=text, show_default=False, callback=callback)


def argument(text: str, callback: Callable[[Any], Any] | None = None, *, metavar: str | None = None) -> Any:
    """Return an argument whose help text names its default itself."""
    return typer.Argument(metavar=metavar, help=text, show_default=False, callback=callback)


def exit_codes(failure: str) -> str:
    """Return a help text's table of exit codes, in which `failure` explains the code 1."""
    return f"""\b
Exit codes:
  0    Success.
  1    {failure}
  2    Usage error.
  130  Interrupted by Ctrl-C."""


@contextmanager
def wrong_usage(parameter: str | None = None) -> Iterator[None]:
    """Report a ValueError as wrong usage of a parameter."""
    try:
        yield
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint=parameter) from None


def new_app(summary: str | None = None, epilog: str | None = None) -> typer.Typer:
    """Return a typer application with plain help texts and plain tracebacks."""
    return typer.Typer(
        help=summary, epilog=epilog, add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False
    )


def command_of(app: typer.Typer, words: Sequence[str] = ()) -> Any:
    """Return the command that runs `app`. Every parameter that is declared as a Path goes through `path_in`.

    If the first of the `words` with which it will run names a subcommand, the others are left out. Building them all
    takes typer longer than most commands work.
    """
    chosen = [each for each in app.registered_commands if words and _name_of(each) == words[0]]
    if chosen and len(app.registered_commands) > 1:
        app = copy.copy(app)
        app.registered_commands = chosen
        app.registered_groups = []
        command: Any = typer.main.get_group(app)
    else:
        command = typer.main.get_command(app)
    _adapt_parameters(command)
    return command


def _name_of(command: Any) -> str:
    return str(command.name or typer.main.get_command_name(command.callback.__name__))


def _adapt_parameters(command: Any) -> None:
    """Wrap the parameters of a command and its subcommands in `_process_paths`."""
    hints = get_type_hints(command.callback) if command.callback else {}
    for parameter in command.params:
        if _has_path(hints.get(parameter.name)):
            # Not in a callback: by then typer has checked that the file exists, and pathlib has rewritten the word.
            parameter.process_value = partial(_process_paths, parameter.process_value)
    for each in getattr(command, "commands", {}).values():
        _adapt_parameters(each)


def _has_path(hint: Any) -> bool:
    return hint is Path or any(map(_has_path, get_args(hint)))


def _process_paths(process: Callable[[Any, Any], Any], context: Any, given: Any) -> Any:
    if isinstance(given, (list, tuple)):
        return process(context, [path_in(word) for word in given])
    return process(context, path_in(given) if isinstance(given, str) else given)


def path_in(word: str) -> Path:
    """Return the path that a word of the command line means. Raises typer.BadParameter."""
    if not word:  # pathlib would take it for this folder
        raise typer.BadParameter("the path is empty")
    with wrong_usage():
        path = Path(user_path("it", word))
    # pathlib drops a leading ./, and the library would then take ./~ for the home folder.
    return path.absolute() if re.match(r"\./[^/]*[~:=$]", word) else path


def require_command(context: typer.Context) -> None:
    """Print the help and exit with 2 if a group is called without a command."""
    if context.invoked_subcommand is None:
        typer.echo(context.get_help(), err=True)
        raise typer.Exit(2)


def split_file(words: list[str], what: str, default: Path) -> tuple[Path, str]:
    """Split ``[FILE] WHAT``. Raises typer.BadParameter for more words."""
    if len(words) > 2:
        raise typer.BadParameter(f"unexpected extra argument {words[2]!r}; expected [FILE] {what}")
    return path_in(words[0]) if len(words) == 2 else default, words[-1]
