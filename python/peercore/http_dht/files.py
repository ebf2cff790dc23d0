"""Saves and loads the JSON state files of v1.2's DHT nodes and registries.

A node can run without its file, so failures are logged and not raised. Loading salvages the readable items of a damaged
file, and keeps a backup of it.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from peercore.base.atomic_file import atomic_write
from peercore.http_dht.records import MALFORMED


def save(path: Path, content: dict[str, Any], logger: logging.Logger) -> None:
    """Write the file atomically, for its owner alone: it shows whom the node talks to."""
    try:
        text = json.dumps(content, indent=2).encode()
        path.parent.mkdir(parents=True, exist_ok=True)
        with atomic_write(path, mode=0o600) as file:
            file.write(text)
    except (OSError, *MALFORMED) as error:
        logger.error("Cannot save %s: %s", path, error)


def load(path: Path, readers: Mapping[str, Callable[[Any], object]], logger: logging.Logger) -> None:
    """Pass each item of each top-level section (a list, or a dict's values) to that section's reader.

    A damaged file is hard-linked to a backup name, so that the next save does not destroy it. The original name stays
    too, because that save may fail.
    """
    problem: Exception | None = None
    try:
        content = json.loads(path.read_bytes())
        for section, read in readers.items():
            items = content[section]
            for item in items.values() if isinstance(items, dict) else items:
                try:
                    read(item)
                except MALFORMED as error:
                    problem = error
    except FileNotFoundError, NotADirectoryError:
        return
    except (OSError, *MALFORMED) as error:
        problem = error
    if problem is not None:
        aside = f"{path}.damaged-{os.urandom(4).hex()}"
        try:
            _keep_as(path, aside)
        except OSError:
            aside = str(path)
        logger.warning("Cannot read all of %s (%.200r); it is kept as %s", path, problem, aside)


def _keep_as(path: Path, aside: str) -> None:
    try:
        os.link(path, aside)
    except OSError:  # a file system without hard links
        os.rename(path, aside)
    with suppress(OSError):  # earlier releases let others read the file
        os.chmod(aside, os.stat(aside).st_mode & 0o700)
