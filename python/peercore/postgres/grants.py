"""Gives a table that is added to an existing store the same grants as the store's main table.

Workers and backups that run as other users need the new table too, and nobody has had a chance to grant it to them.
"""

from __future__ import annotations

from typing import Any

_GRANTEE = "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"
# Default privileges may open a new table to users who have been locked out of the store.
_REVOKES = f"""SELECT DISTINCT format('REVOKE ALL ON {{target}} FROM %s', {_GRANTEE})
    FROM pg_class, aclexplode(relacl) WHERE oid = '{{target}}'::regclass AND grantee <> relowner"""
# If row-level security narrows a user's rights on the main table, a copy of those would give away too much.
_GRANTS = f"""SELECT format('GRANT %s ON {{target}} TO %s', privilege_type, {_GRANTEE})
    FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
    WHERE oid = '{{source}}'::regclass
        AND (NOT relrowsecurity OR grantee = relowner OR grantee IN (SELECT oid FROM pg_roles WHERE rolbypassrls))"""


async def copy_grants(connection: Any, *, source: str, target: str) -> None:
    """Replace the grants of the table `target` with those of `source`.

    Call it only in the transaction that creates `target`. The grants of an existing table are its operator's choice.
    """
    for query in (_REVOKES, _GRANTS):
        for (statement,) in await connection.fetch(query.format(source=source, target=target)):
            await connection.execute(statement)
