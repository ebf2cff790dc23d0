"""All subjects, by name."""

from __future__ import annotations

from tests.sim.mesh.program.calls import Calls
from tests.sim.mesh.program.groups import Groups
from tests.sim.mesh.program.mail import Mail
from tests.sim.mesh.program.members import Members
from tests.sim.mesh.program.spaces import Spaces
from tests.sim.mesh.program.tasks import Tasks
from tests.sim.mesh.program.topics import Topics

SUBJECTS = {each.name: each for each in (Members, Calls, Mail, Topics, Groups, Spaces, Tasks)}
