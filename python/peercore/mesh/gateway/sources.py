"""Chooses the members that the dashboard asks for their rows, and finds those whose rows it lacks.

A *source* is where rows come from: a submitter's memory, a job store, or a space. Several members can share one, and
each member's record names those that it has. So a few responses can cover a large mesh, and the dashboard knows when
they do not.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set

from peercore.members import Entry
from peercore.mesh.spaces.partners import tags_held
from peercore.mesh.tasks.wire import SUBMITTER_SECTION

_MAX_MEMBERS_ASKED = 16  # for jobs and schedules, and as many again for spaces

type _SourcesOf = Callable[[Entry], Set[str | bytes]]


def choose_members(living: Sequence[Entry]) -> list[str]:
    """Return the peer ids of the members to ask."""
    for_jobs = _choose(sorted(living, key=_is_submitter, reverse=True), _job_sources)
    for_spaces = _choose(sorted(living, key=lambda each: len(tags_held(each)), reverse=True), tags_held)
    return list(dict.fromkeys(for_jobs + for_spaces))


def find_missing(table: str, reported: Sequence[Entry], others: Sequence[Entry]) -> list[str]:
    """Return the peer ids of those `others` that have a source for a table which no `reported` member has."""
    sources_of = _SOURCES_OF[table]
    covered = {source for each in reported for source in sources_of(each)}
    return [each.peer_id for each in others if not sources_of(each) <= covered]


def _choose(members: Sequence[Entry], sources_of: _SourcesOf) -> list[str]:
    """Prefer members that add a source. Any room that is left goes to the others, in case one does not respond."""
    covered: set[str | bytes] = set()
    needed: list[str] = []
    spare: list[str] = []
    for member in members:
        if sources := sources_of(member):
            (spare if sources <= covered else needed).append(member.peer_id)
            covered |= sources
    return (needed + spare)[:_MAX_MEMBERS_ASKED]


def _is_submitter(member: Entry) -> bool:
    return member.sections.get(SUBMITTER_SECTION) is True


def _job_sources(member: Entry) -> set[str]:
    """Return the id of a shared store if that is all the member has, and otherwise its peer id if it has jobs."""
    if SUBMITTER_SECTION not in member.sections:
        return set()
    section = member.sections[SUBMITTER_SECTION]
    return {section if type(section) is str else member.peer_id}


def _schedule_sources(member: Entry) -> set[str]:
    return {member.peer_id} if _is_submitter(member) else set()


_SOURCES_OF: dict[str, _SourcesOf] = {"jobs": _job_sources, "spaces": tags_held, "schedules": _schedule_sources}
