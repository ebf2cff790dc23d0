"""Several hosts on one machine, for benchmarks and tests: network namespaces, joined by veth pairs.

Making them needs root and iproute2. They have no route to anything but each other.
"""

from __future__ import annotations

import itertools
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from peercore.bench.child_environment import without_leak_check

_numbers = itertools.count()


class NoNamespaces(Exception):
    """Network namespaces cannot be made here. The text says why."""


@dataclass(frozen=True)
class Host:
    """A network namespace."""

    namespace: str

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs `words` on this host."""
        return ["ip", "netns", "exec", self.namespace, *words]

    def run(self, line: str, stdin: str = "") -> str:
        """Run a command, split at blanks, and return its output. Raises RuntimeError if it fails."""
        command = self.command(*line.split())
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=without_leak_check())
        if done.returncode:
            raise RuntimeError(f"{line}: {done.stderr.strip()}")
        return done.stdout


@contextmanager
def hosts(count: int) -> Iterator[list[Host]]:
    """Give new hosts that have only a loopback device, and remove them. Raises NoNamespaces."""
    made = [Host(f"peercore-{os.getpid()}-{next(_numbers)}") for _ in range(count)]
    with ExitStack() as stack:
        for host in made:
            _netns("add", host)
            stack.callback(_netns, "delete", host)  # its devices go with it
            host.run("ip link set lo up")
        yield made


def connect(device: str, left: Host, left_address: str, right: Host, right_address: str) -> None:
    """Join two hosts in one /24. The new device has the same name on both."""
    left.run(f"ip link add name {device} type veth peer name {device} netns {right.namespace}")
    for host, address in ((left, left_address), (right, right_address)):
        host.run(f"ip address add {address}/24 dev {device}")
        host.run(f"ip link set dev {device} up")


NEAR, FAR = "192.0.2.1", "192.0.2.2"
"""The addresses of a `pair`, reserved for examples (RFC 5737)."""


@contextmanager
def pair() -> Iterator[tuple[Host, Host]]:
    """Give two hosts at `NEAR` and `FAR`. Raises NoNamespaces."""
    with hosts(2) as (near, far):
        connect("veth0", near, NEAR, far, FAR)
        yield near, far


def _netns(verb: str, host: Host) -> None:
    try:
        command = ["ip", "netns", verb, host.namespace]
        subprocess.run(command, capture_output=True, text=True, check=True, env=without_leak_check())
    except FileNotFoundError:
        raise NoNamespaces("apt-get install iproute2") from None
    except subprocess.CalledProcessError as error:
        raise NoNamespaces(f"ip netns {verb}: {error.stderr.strip()}") from None
