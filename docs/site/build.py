"""Builds the manual as a site: ``python docs/site/build.py OUTPUT``, which is what `make docs` runs.

The pages in docs/ are plain GitHub Markdown. This program writes Sphinx's sources from them and from the code, into
OUTPUT-source, and runs Sphinx there. Every warning fails the build.
"""

import gc
import shutil
import sys
from pathlib import Path

from api import write_api
from commands import write_commands
from metrics import write_metrics
from pages import DOCS, Sources
from sphinx.cmd.build import build_main


def main(output: Path) -> int:
    """Build the site from nothing, since Sphinx does not repeat the warnings of pages that have not changed."""
    gc.set_threshold(
        200_000
    )  # Sphinx makes millions of lasting objects, which the collector would visit again and again
    sources = Sources(output.with_name(f"{output.name}-source"))
    for folder in (output, sources.folder):
        shutil.rmtree(folder, ignore_errors=True)
    write_api(sources)
    write_commands(sources)
    write_metrics(sources)
    sources.add_manual()
    for problem in sources.problems:
        print(problem, file=sys.stderr)
    folders = ["-c", DOCS / "site", "-d", sources.folder / ".doctrees", sources.folder, output]
    if build_main(["--quiet", "--jobs=auto", "--fail-on-warning", *map(str, folders)]) or sources.problems:
        return 1
    print(f"The manual is at {output / 'index.html'}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
