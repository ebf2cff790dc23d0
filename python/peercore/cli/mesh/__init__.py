"""``python -m peercore mesh``: runs a member of a mesh, and acts on its behalf from other processes.

A member's key and state are in its state directory, the *folder*. Only one ``up`` or ``worker`` can run on it, but
other commands must work at the same time, and also while the member is stopped. They start a *delegate*
(`DelegatedMesh`), a temporary node that acts with the member's permissions. ``mesh call`` takes these steps:

1. `commands` parses the arguments. A command's docstring is its ``--help`` text.
2. `options.open_mesh` creates the delegate. A new member also needs a *ticket*, which is a secret invitation.
3. `options.run_delegate` starts the delegate, runs the command's ``act`` function, and shuts down.

`space`, `worker`, `jobs`, `schedules` and `dead_letters` have the commands of those names. `http` has ``up --http``.

Most commands last a moment, and importing is most of their cost. So these modules import what only some commands need,
such as `Mesh`, spaces and tasks, inside those commands.
"""

from peercore.cli.mesh.commands import app as app
