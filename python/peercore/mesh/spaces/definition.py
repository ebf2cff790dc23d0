"""The identity of a space: its name, and the member list of a private one.

Members open spaces independently, with nobody to assign ids or to keep access lists. A space's id is therefore a hash
of its mesh, name and member list. Replicas cannot disagree about who has access: another list is another space.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import NamedTuple

from peercore import cbor
from peercore.base.options import check_text
from peercore.mesh.names import check_name

TAG_BYTES = 16  # the length of the id's prefix that stands for a space in membership records and messages
_MAX_NAME_LENGTH = 255
_MAX_MEMBERS = 1024


class Definition(NamedTuple):
    """A space's name and members. `members` is sorted, or None for a space that is open to all."""

    name: str
    members: tuple[str, ...] | None

    @classmethod
    def checked(cls, name: str, members: Iterable[str] | None, *also: str) -> Definition:
        """Validate untrusted arguments, and add `also` to a private space's members. Raises TypeError or ValueError."""
        check_text(name=name)
        if not 0 < len(name) <= _MAX_NAME_LENGTH or not name.isprintable():
            raise ValueError(
                f"a space's name must have 1 to {_MAX_NAME_LENGTH} printable characters, not {name!r:.100}"
            )
        if members is None:
            return cls(name, None)
        if isinstance(members, str) or not isinstance(members, Iterable):
            raise TypeError(f"members must be a list of names, not a {type(members).__name__}")
        names = {*map(check_name, members), *also}
        if len(names) > _MAX_MEMBERS:
            raise ValueError(f"a private space can have at most {_MAX_MEMBERS} members, not {len(names)}")
        return cls(name, tuple(sorted(names)))

    def id_in(self, mesh_id: bytes) -> bytes:
        """Return the id of the space."""
        return hashlib.sha256(b"peercore space\0" + cbor.encode([mesh_id, *self])).digest()

    def is_open_to(self, name: str) -> bool:
        """Return whether the member of this name may read and write."""
        return self.members is None or name in self.members
