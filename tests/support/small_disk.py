"""A real file system of a few megabytes, which a test can fill."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from privileges import run_privileged


class SmallDisk:
    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def fill(self) -> None:
        """Take every free block, as another program would."""
        with (self.folder / "ballast").open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(4096)):
                pass

    def free(self) -> None:
        (self.folder / "ballast").unlink()


@contextlib.contextmanager
def small_disk(folder: Path, megabytes: int = 4) -> Iterator[SmallDisk]:
    """Mount a tmpfs at `folder`. Skips the test without the right to mount: root's, or that of `unshare -rm`."""
    folder.mkdir()
    run_privileged("mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", folder)
    try:
        yield SmallDisk(folder)
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)
