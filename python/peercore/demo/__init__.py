"""The demonstration behind ``python -m peercore demo``.

It shows peercore surviving overload and crashes, in scenarios called *acts*. Each act runs real processes on loopback,
and checks its own outcome. An act takes these steps:

1. `acts` creates a `stage`, which has a temporary directory, and calls the act's ``play`` function.
2. ``play`` starts child processes with `process`, controls them through stdin or HTTP, and may kill some.
3. Meanwhile `view` shows a live table of the participants (the *cast*) and their counters (*figures*).
4. ``play`` returns an `acts.Result`. Its ``problems`` are the failed checks. With none, ``success`` is printed.

These are the acts, each with the module that plays it and the modules of its child processes:

- ``switch``: `switch`, with `stack`
- ``team``: `team`, with `teammate`
- ``abuse``: `traffic`, with `app`. `versus` compares the speed with plain Python.
- ``sleep``: `night`, with `sender` and `agent`. `versus_queue` compares the speed with plain Python.
- ``gossip``: `cluster`, with `node`
- ``calls``: `calls`, with `colleague`
- ``relays``: `relay`, with `peercore.bench.hop_node`
- ``links``: `network`, with `linked_agent` and `old_agent`
- ``privacy``: `privacy`, with `private_agent`

*v1.2* is the set of original Python services that peercore replaces, and a *stack* is an application built on them. A
*link* is an encrypted connection between two nodes.
"""
