"""Addresses for tests that stop a listener and start it again."""

from benchmarks.servers import free_port


def reusable_address(scheme="tcp"):
    """Return a loopback address whose port stays free while nothing listens on it.

    A port that the system chose for port 0 does not: it can go to any other socket, also that of a parallel test.
    """
    return f"{scheme}://127.0.0.1:{free_port()}"
