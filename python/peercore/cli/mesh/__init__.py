"""``python -m peercore mesh``: run a member, and act for it from any number of other processes.

Most commands last a moment, and importing is most of their cost. So these modules import what only some commands need,
such as `Mesh`, spaces and tasks, inside those commands.
"""

from peercore.cli.mesh.commands import app as app
