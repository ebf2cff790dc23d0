"""``python -m peercore bench``: runs `peercore.bench`, and writes its report in the requested formats.

A full run takes many minutes, so all options and output paths are validated before it starts.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from errno import EACCES, EISDIR
from itertools import count
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from peercore import _core
from peercore.bench import environment, table
from peercore.bench import plot as picture
from peercore.bench import report_page as page
from peercore.bench import short as main_rows
from peercore.bench.baseline import ALONE, NoBaseline, find, from_checkout
from peercore.bench.components import COMPONENTS, chosen, run
from peercore.bench.queue_disk import NotADisk
from peercore.bench.report import KINDS, Report
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import FULL, QUICK, SHORT, Scale
from peercore.cli.commands import argument, option
from peercore.cli.queue_view import console

_CHECK_FAILED = 1
_USAGE_ERROR = 2
_STDOUT = Path("-")


def bench(
    components: Annotated[
        list[str] | None, argument(f"The benchmarks to run: {', '.join(COMPONENTS)}. Default: all.")
    ] = None,
    json_file: Annotated[
        Path | None,
        typer.Option(
            "--json",
            metavar="FILE",
            help="Write the report to this file as JSON. Use - to print JSON instead of the table.",
        ),
    ] = None,
    markdown: Annotated[
        Path | None,
        option(
            "FILE",
            "Write the report to this file as Markdown, including the --plot chart. Use - to print Markdown instead "
            "of the table.",
        ),
    ] = None,
    plot: Annotated[
        Path | None,
        option(
            "FILE",
            "Save a chart of the speedups to this .png, .svg or .pdf file. Scaling and latency charts are saved next "
            "to it, with -scaling and -latency suffixes. Requires matplotlib.",
        ),
    ] = None,
    against: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            file_okay=False,
            metavar="DIR",
            help="Compare with the v1.2 services in this directory. Default: the pure-Python baseline in peercore's "
            "checkout.",
        ),
    ] = None,
    folder: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            file_okay=False,
            metavar="DIR",
            help="The directory for the queue benchmark's files. It must be on a disk, not on tmpfs. Default: the "
            "first of build/, the current directory and the temporary directory that is writable.",
        ),
    ] = None,
    short: Annotated[
        bool,
        typer.Option("--short", help="Run only two benchmarks per service, in about a minute."),
    ] = False,
    quick: Annotated[
        bool,
        typer.Option("--quick", help="Run a smoke test in seconds. Its results are imprecise."),
    ] = False,
) -> None:
    """Benchmark peercore's services against pure-Python implementations.

    The implementations alternate, so that both run under the same conditions. Use --against to compare with your own
    services. The pure-Python baseline and the comparisons with other libraries require a checkout of peercore. If a
    benchmark needs a missing library or server, the report skips it and says what to install.

    \b
    Exit codes:
      0    Success.
      1    The two implementations gave different results.
      2    Usage error.

    \b
    Examples:
      peercore bench --short
      peercore bench --json report.json --plot report.png
      peercore bench rate_limiter message_router --against PATH/TO/APP
    """
    for name in components or ():
        if name not in COMPONENTS:
            raise typer.BadParameter(f"no benchmark for {name!r}; choose from: {', '.join(COMPONENTS)}")
        if short and name not in main_rows.PARTS:
            raise typer.BadParameter(f"--short has no benchmark for {name}; choose from: {', '.join(main_rows.PARTS)}")
    if plot is not None and environment.version_of("matplotlib") is None:
        raise typer.BadParameter("--plot needs matplotlib: pip install matplotlib")
    for flag, path in (("--json", json_file), ("--markdown", markdown), ("--plot", plot)):
        if path is not None and path != _STDOUT:
            _check_writable(flag, path)
    if plot is not None and plot.suffix not in picture.SUFFIXES:
        raise typer.BadParameter(f"--plot: {plot.name} has an unsupported format; use {', '.join(picture.SUFFIXES)}")
    for path in [] if plot is None else [picture.beside(plot, kind) for kind in KINDS]:
        _check_writable("--plot", path)
    if not quick and _core.build_info()["build_type"] == "Development":
        raise typer.BadParameter("this is a development build, which is not optimized; run `make package` first")
    try:
        scale = replace(QUICK, short=short) if quick else SHORT if short else FULL
        report = _measure(_wanted(components or (), against, short), against, folder, scale)
    except (NoBaseline, NotADisk) as error:
        typer.echo(f"peercore bench: {error}", err=True)
        raise typer.Exit(_USAGE_ERROR) from None
    except ResultsDiffer as error:
        typer.echo(
            f"peercore bench: the implementations gave different results, so their times are not comparable: {error}",
            err=True,
        )
        raise typer.Exit(_CHECK_FAILED) from None
    _publish(report, json_file, markdown, plot, short)


def _wanted(components: Sequence[str], against: Path | None, short: bool) -> Mapping[str, Sequence[str]]:
    """Return the parts to run for each component. Empty collections mean all components, or all parts."""
    if not short:
        return dict.fromkeys(components, ())
    names = chosen(components, find(against) if against else ALONE)
    if wanted := {name: parts for name, parts in main_rows.PARTS.items() if name in names}:
        return wanted
    raise NoBaseline(f"none of the five services is in {against}")


def _measure(wanted: Mapping[str, Sequence[str]], against: Path | None, folder: Path | None, scale: Scale) -> Report:
    columns = (SpinnerColumn(), TimeElapsedColumn(), TextColumn("{task.description}"))
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task("", total=None)
        numbers = count(1)

        def announce(part: str) -> None:
            if scale.short:
                part = f"{next(numbers)} of {sum(map(len, wanted.values()))}, {part}"
                if not progress.console.is_interactive:
                    typer.echo(part, err=True)
            progress.update(task, description=part)

        return run(wanted, against, folder, scale, announce)


def _check_writable(option: str, path: Path) -> None:
    """Create the file's directory, and raise typer.BadParameter if the file cannot be written."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.is_dir():
            raise IsADirectoryError(EISDIR, os.strerror(EISDIR))
        if not os.access(path if path.exists() else path.parent, os.W_OK):
            raise PermissionError(EACCES, os.strerror(EACCES))
    except OSError as error:
        raise typer.BadParameter(f"{option}: {path} cannot be written: {error.strerror}") from None


def _publish(
    report: Report, json_file: Path | None, markdown: Path | None, plot: Path | None, short: bool = False
) -> None:
    drawn = None if plot is None or markdown is None else os.path.relpath(plot, markdown.parent)
    texts = {json_file: report.as_json(), markdown: page.as_markdown(report, drawn)}
    for target, text in texts.items():  # files first: they survive a closed standard output
        if target is not None and target != _STDOUT:
            with _whole(target) as path:
                path.write_text(text, encoding="utf-8")
            typer.echo(f"Report: {target}", err=True)
    if plot is not None:
        with _whole(plot) as path:
            picture.save(report, path)
        typer.echo(f"Picture: {plot}", err=True)
        for kind in filter(report.curves, KINDS):
            target = picture.beside(plot, kind)
            with _whole(target) as path:
                from_checkout("curve_plot").save(report, kind, path)  # only a checkout measures curves
            typer.echo(f"Picture: {target}", err=True)
    if _STDOUT in texts:
        sys.stdout.write(texts[_STDOUT])
    else:
        (main_rows.show if short else table.show)(report, console(markup=True))


@contextmanager
def _whole(path: Path) -> Iterator[Path]:
    """Yield a temporary path that replaces `path` once it is written. A pipe or device is yielded as it is."""
    if path.exists() and not path.is_file():
        yield path
        return
    part = path.with_name(f".{os.getpid()}.{path.name}")
    try:
        yield part
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)
