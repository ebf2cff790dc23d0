"""Installs the overlay at the start of each interpreter that runs under ``python -m peercore run``.

`children.py` puts this directory on PYTHONPATH, from where Python imports ``sitecustomize`` automatically. That shadows
the environment's own ``sitecustomize``, so this file runs that one first. Other Python versions and environments
without peercore inherit PYTHONPATH too, and must start as if this file did not exist.
"""

import importlib
import os
import sys


def _run_hidden_sitecustomize() -> None:
    here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != here]
    ours = sys.modules.pop(__name__)
    try:
        importlib.import_module(__name__)  # the next one on the path; from here on it owns the name
    except ImportError as error:
        if error.name != __name__:
            raise
        sys.modules[__name__] = ours


def _install_overlay() -> None:
    try:
        from peercore.overlay.children import install_from_environment
    except (ImportError, SyntaxError):
        return
    install_from_environment()


try:
    _run_hidden_sitecustomize()
finally:
    _install_overlay()
