from tests.sim.mesh.program.subject import Subject


class Groups(Subject):
    name = "groups"
