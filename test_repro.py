import asyncio, itertools, logging, pytest
from tests.sim.mesh.scenario import simulated, until

async def echo(m, p):
    await asyncio.sleep(0.05); return 1

@pytest.mark.parametrize("how,delay,pause", [("stop",0.001,0),("kill",0.001,0),("stop",0.1,0),("kill",0.1,0.5),("stop",0.001,7), ("power",0.02,0.2), ("all",0.02,0.2)])
@simulated
async def test_r(team, how, delay, pause):
  with team.slow("a", delay_s=delay), team.slow("c", delay_s=delay/3):
    m = {"a": await team.start("a", create=True, hub=True)}
    for h in "bc": m[h] = await team.join(m["a"], h)
    async def equip(x):
        x.register_agent("e", echo); x.on("t", lambda _: None); await x.space("s")
    async def load(h):
        while True:
            for o in "abc":
                for f in (lambda: m[h].call(f"{o}:e","x",timeout=1), lambda: m[h].send(o,"t",1), lambda: m[h].topics.publish("t",1)):
                    try: await asyncio.wait_for(f(), 1)
                    except Exception: pass
                await asyncio.sleep(0.2)
    for x in m.values(): await equip(x)
    ls=[asyncio.create_task(load(h)) for h in "abc"]
    for order in ["abc","cba","bba"]:
        if how=="all": await asyncio.gather(*(x.stop() for x in m.values()))
        for h in order:
            if how in("kill","power"): await team.kill(h, loses_power=how=="power")
            else: await m[h].stop()
            await asyncio.sleep(pause)
            m[h] = await team.restart(h); await equip(m[h])
            await asyncio.sleep(0.3)
        for h in "abc":
            if not m[h].running: m[h] = await team.restart(h); await equip(m[h])
        await asyncio.sleep(6)
    for l in ls: l.cancel()
    w=[(h,x[:150]) for h in "abc" for x in team.logged(h, logging.WARNING)]
    assert not w, "\n".join(map(str,w))
