from tests.sim.mesh.program.subject import Subject


class Spaces(Subject):
    name = "spaces"
