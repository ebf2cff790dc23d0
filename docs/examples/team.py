"""A team with shared memory and tasks: two workers review files, and a lead reads what they found."""

import asyncio
import tempfile
from pathlib import Path

from peercore import Mesh
from peercore.tasks import Task

LOCAL = "tcp://127.0.0.1:0"  # Without `listen`, a member listens on all interfaces.
FILES = {
    "billing.py": "total = eval(formula)",
    "login.py": "password = 'hunter2'  # TODO",
    "search.py": "return sorted(hits)",
}


class Review(Task):
    """Checks one file against the team's rules. A real worker would ask a language model."""

    path: str
    source: str

    async def process(self) -> int:
        memory = await self.mesh.space("review")
        await memory.sync()  # The rules may still be on their way to this worker.
        found = [advice for word, advice in memory.map("rules").items() if word in self.source]
        # A task runs again if its worker dies. Writing the same key twice does no harm.
        memory.map("findings")[self.path] = found
        return len(found)


class Total(Task):
    """Adds up the results of the jobs that it was submitted after."""

    async def process(self) -> int:
        return sum(self.inputs)


async def main(state: Path) -> None:
    async with (
        Mesh(state / "lead", create=True, name="lead", listen=LOCAL) as lead,
        Mesh(state / "ann", join=await lead.invite("ann"), listen=LOCAL) as ann,
        Mesh(state / "ben", join=await lead.invite("ben"), listen=LOCAL) as ben,
    ):
        print("members:", ", ".join(lead.members))

        memory = await lead.space("review")
        memory.map("rules").update(eval="do not use eval", password="move the secret out", TODO="finish this")

        for worker in (ann, ben):
            await worker.space("review")  # Each member that opens a space keeps a copy of it.
            worker.tasks.serve(Review, concurrency=2)
            worker.tasks.serve(Total)

        reviews = [await lead.tasks.submit(Review(path, source), retries=2) for path, source in FILES.items()]
        total = await lead.tasks.submit(Total(), after=reviews)
        print("findings:", await total.result())

        await memory.sync()
        for path, found in memory.map("findings").items():
            print(f"{path}: {'; '.join(found) or 'fine'}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(Path(folder)))
