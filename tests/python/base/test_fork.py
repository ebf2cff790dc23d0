import subprocess
import sys

PROGRAM = """
import os
from peercore.base.fork import reset_after_fork

class Owner:
    pass

kept, dropped = Owner(), Owner()
reset_after_fork(kept, lambda owner: print("kept", owner is kept, flush=True))
reset_after_fork(dropped, lambda owner: print("dropped", flush=True))
del dropped
if os.fork():
    os.wait()
"""


def test_only_the_child_resets_and_only_what_still_lives():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "kept True\n"
