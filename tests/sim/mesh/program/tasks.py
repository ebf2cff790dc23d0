from tests.sim.mesh.program.subject import Subject


class Tasks(Subject):
    name = "tasks"
