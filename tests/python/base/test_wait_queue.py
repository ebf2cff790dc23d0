import asyncio

from peercore.base.wait_queue import WaitQueue


async def serve(queue, waiter, name, served):
    try:
        await waiter.wait()
        served.append(name)
    finally:
        queue.remove(waiter)


async def test_waiters_go_by_priority_and_then_by_arrival():
    queue, served = WaitQueue(), []
    waiters = {name: queue.add(priority) for name, priority in (("c", 1), ("d", 1), ("a", 0), ("b", 0))}
    await asyncio.gather(*(serve(queue, waiters[name], name, served) for name in "dcba"))
    assert served == list("abcd")
    assert len(queue) == 0


async def test_a_woken_waiter_yields_to_a_more_urgent_one_that_came_before_it_ran():
    queue, served = WaitQueue(), []
    holder = queue.add(1)
    task = asyncio.create_task(serve(queue, queue.add(1), "woken", served))
    await asyncio.sleep(0)
    queue.remove(holder)
    urgent = queue.add(0)
    await asyncio.sleep(0)
    await serve(queue, urgent, "urgent", served)
    await task
    assert served == ["urgent", "woken"]


async def test_removing_a_waiter_twice_or_from_the_middle_wakes_no_other():
    queue, served = WaitQueue(), []
    first, middle = queue.add(), queue.add()
    task = asyncio.create_task(serve(queue, queue.add(), "last", served))
    queue.remove(middle)
    queue.remove(middle)
    await asyncio.sleep(0)
    assert served == []
    queue.remove(first)
    await task
    assert served == ["last"]
