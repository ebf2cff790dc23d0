"""Each process of the shop is one member of the mesh."""

import os
import signal
import sys

from peercore import SyncMesh

mesh = SyncMesh(
    os.environ.get("MESH_FOLDER"),
    join=os.environ["PEERCORE_TICKET"],
    listen=os.environ.get("MESH_LISTEN"),
    tasks_url="postgresql:///shop",
)


def run_until_terminated():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with mesh:
        print(f"{mesh.name} is ready", flush=True)
        while True:
            signal.pause()  # It returns after any signal that has a handler.
