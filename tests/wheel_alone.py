"""What `make dist` asks of the wheel, run by a Python that has nothing else: the libraries it brings, and the others'.

Each part is a process of its own, because what is loaded first decides.
"""

import subprocess
import sys

LIBRARIES = """
import re, sys
def mapped():
    with open("/proc/self/maps") as lines:
        return {line.split()[-1] for line in lines if re.search(r"[.]so([.0-9]*)$", line)}
"""

LOADS_ONLY_ITS_OWN = (
    LIBRARIES
    + """
import _sqlite3
before = mapped()
from peercore import _core
runtime = re.compile(r"/(libc|libm|libstdc[+][+]|libgcc_s|ld-linux-[^./]+)[.]so|/lib-dynload/")
foreign = [path for path in mapped() - before if "/peercore" not in path and not runtime.search(path)]
assert not foreign, foreign
assert not any("/peercore/lib/libsqlite3" in path for path in mapped()), "SQLite is there twice"
"""
)

BRINGS_A_SQLITE = (
    LIBRARIES
    + """
sys.modules["_sqlite3"] = None  # a Python that was built without it
from peercore import _core
assert any("/peercore/lib/libsqlite3" in path for path in mapped())
"""
)

WORK = """
import asyncio, pathlib, tempfile
from peercore import Identity, Node
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

async def main():
    async with Node(Identity.create()) as one, Node(Identity.create()) as other:
        other.on("double", lambda message: 2 * message.payload)
        one.add_peer(other.peer_id, other.addresses[0])
        assert await one.request(other.peer_id, "double", 21) == 42
    with tempfile.TemporaryDirectory() as folder:
        queue = PersistentOfflineQueue(db_path=str(pathlib.Path(folder) / "queue.db"))
        await queue.enqueue("alice", "bob", "task", {"n": 1})
        assert [message.payload for message in await queue.mark_peer_online("bob")] == [{"n": 1}]

def ours():
    asyncio.run(main())
"""

THEIRS = """
def theirs():
    import hashlib, ssl
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    key = Ed25519PrivateKey.generate()
    key.public_key().verify(key.sign(b"text"), b"text")
    assert ssl.create_default_context().check_hostname
    assert hashlib.new("sha3_256", b"").hexdigest().startswith("a7ffc6f8")
"""

PARTS = {
    "loads its own libraries and Python's SQLite": LOADS_ONLY_ITS_OWN,
    "brings a SQLite for a Python without one": BRINGS_A_SQLITE,
    "works before ssl and cryptography": WORK + THEIRS + "\nours(); theirs(); ours()",
    "works after ssl and cryptography": WORK + THEIRS + "\ntheirs(); ours(); theirs()",
}

if __name__ == "__main__":
    for name, code in PARTS.items():
        subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)
        print(f"The wheel {name}.")
