from tests.sim.mesh.program.subject import Subject


class Mail(Subject):
    name = "mail"
