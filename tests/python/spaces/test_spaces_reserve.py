"""`keep=` frees a full disk."""

import pytest
from small_disk import small_disk
from waiting import until

pytestmark = pytest.mark.integration


async def fill_with_events(log, size):
    with pytest.raises(OSError, match="full"):  # noqa: PT012
        for _ in range(2000):
            await log.append("frame", bytes(size))


@pytest.mark.parametrize("size", [pytest.param(20_000, marks=pytest.mark.soak), 1_000_000])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("last", ["events", "a large state", "another program"])
async def test_pruning_frees_a_full_disk_again_and_again(meshes, size, restarts, last):
    with small_disk(meshes.root / "disk", 12) as disk:
        ann = await meshes.start("disk/ann", create=True)
        for _ in range(2):
            await fill_with_events(log := await ann.space("log", keep=float("inf")), size)
            if last == "a large state":
                log.map("m").update({str(number): bytes(500_000) for number in range(8)})
                with pytest.raises(OSError, match="full"):
                    await log.flush()
                log.map("m").clear()
            if restarts:
                await ann.stop()
            if last == "another program":
                disk.fill()
            if restarts:
                await ann.start()
            log = await ann.space("log", keep=0.01)
            await until(lambda log=log: not log.history())
            await log.append("frame", bytes(size))
            if last == "another program":
                disk.free()
        await ann.stop()


@pytest.mark.parametrize("count", [5, 150])
async def test_the_reserve_outlasts_a_program_that_takes_all_free_room(meshes, count):
    with small_disk(meshes.root / "disk", 12) as disk:
        ann = await meshes.start("disk/ann", create=True)
        await (await ann.space("small")).append("note")
        for _ in range(count):
            await (await ann.space("large")).append("frame", bytes(20_000))
        for name in ("small", "large"):
            await ann.stop()
            disk.fill()
            await ann.start()
            log = await ann.space(name, keep=0.01)
            await until(lambda: ann.get_stats()["spaces_events_pruned"])
            await until(lambda log=log: not log.history())
            disk.fill()
        await ann.stop()
