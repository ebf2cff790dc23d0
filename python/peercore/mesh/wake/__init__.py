"""Wakes a sleeping member by Web Push when mail waits for it (docs/advanced/waking.md).

A member on a phone or a laptop cannot stay connected. A *hub*, a member that is always up, stores its mail meanwhile,
but cannot dial it. The device can still be reached through a push service, such as that of a browser.

One message takes this path:

1. The application passes its push subscription as ``Mesh(wake=...)``. `subscription.py` validates it.
2. `sleeper.py` sends the subscription to each hub that allows its *origin*, the scheme, host and port of the push
   service. There `waker.py` saves it. The member then stops.
3. A *letter*, which is a stored mail message, arrives at a hub. `waker.py` sees that its receiver is offline.
4. `push.py` encrypts a fixed notification, and posts it to the push service. The letter itself stays at the hub.
   `pace.py` limits the rate of pushes and retries.
5. The device starts the application, which calls `Mesh.catch_up`. `sleeper.py` polls the hubs until no letter is *due*,
   or waiting to be handled. The member can then stop again.

Only `push.py` needs the ``push`` extra, so the other modules import it on demand. Apart from its origin, a subscription
is secret, and must appear in no log or error. docs/internals/formats/mesh_wake.md specifies the requests and the file.
"""
