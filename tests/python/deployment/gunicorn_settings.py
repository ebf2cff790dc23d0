"""Lets gunicorn's workers import modules as another user, even if the interpreter or the checkout is in root's home."""

import os
import sys


def _by_descriptor(folders):
    return [f"/proc/self/fd/{os.open(each, os.O_PATH)}" if os.path.isdir(each) else each for each in folders]


def post_fork(server, worker):
    if server.cfg.uid != os.geteuid():
        sys.path[:] = _by_descriptor(sys.path)
        for module in list(sys.modules.values()):
            if type(folders := vars(module).get("__path__")) is list:
                folders[:] = _by_descriptor(folders)
