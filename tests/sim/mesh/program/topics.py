from tests.sim.mesh.program.subject import Subject


class Topics(Subject):
    name = "topics"
