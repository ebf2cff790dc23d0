"""What the commands' definitions share."""

from __future__ import annotations

from pathlib import Path

import typer


def new_app(summary: str | None = None, epilog: str | None = None) -> typer.Typer:
    """Return a typer application with plain help texts and plain tracebacks."""
    return typer.Typer(
        help=summary, epilog=epilog, add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False
    )


def require_command(context: typer.Context) -> None:
    """Print the help and exit with 2 if a group is called without a command."""
    if context.invoked_subcommand is None:
        typer.echo(context.get_help(), err=True)
        raise typer.Exit(2)


def split_file(words: list[str], what: str, default: Path) -> tuple[Path, str]:
    """Split ``[FILE] WHAT``. Raises typer.BadParameter for more words."""
    if len(words) > 2:
        raise typer.BadParameter(f"{words[2]!r} is one word too many: [FILE] {what}")
    return Path(words[0]) if len(words) == 2 else default, words[-1]
