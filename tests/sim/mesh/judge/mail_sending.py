"""The rules for when and how `send` and `catch_up` end."""

from __future__ import annotations

import math
from collections.abc import Iterator

from peercore.errors import MailboxError, MailboxFull, UnknownPeer
from tests.sim.mesh.judge.faults import APART, DOWN, FULL_DISK, STILL, between, hits
from tests.sim.mesh.judge.judge import SLACK_S, Finding, is_of_a_full_disk, is_own_doing, meets_own_stop
from tests.sim.mesh.judge.mail_records import BAD_DISK, RETRY_S, TRAVEL_S, CatchUp, Message, Post

_HANDLER_S = 3.0
_HUB_S = 5.0
_NEWS_S = 2.0
"""How long `send` waits for the handler, for a hub, and for a name."""
_BYTES_A_ROUND_TRIP = 50_000
_DELAYS_A_ROUND_TRIP = 2.6  # there and back, with a margin of 30 %
_INSTANT_S = 0.001  # a handler that is this quick delays no other message
_NEARLY_FULL = 0.9  # a smaller share of the quota does not count as a case of its rule


def judge_send(post: Post, message: Message) -> Iterator[Finding]:
    """Judge a call of `send` that has ended."""
    if message.error and not is_own_doing(message):
        yield from _judge_error(post, message)
    if message.has_succeeded and _is_first_in_line(post, message):
        yield from _judge_wait(post, message)
    if message.has_succeeded and not message.waits:
        yield from _judge_without_waiting(post, message)
    if message.has_succeeded and message.ended < message.handled_at:
        yield from _judge_storage(post, message)


def _is_first_in_line(post: Post, message: Message) -> bool:
    """Return whether no earlier message can have kept the receiver busy during the call."""
    runs = (run for each in post.beside(message) if each.begun < message.begun for run in each.runs)
    runs = (run for run in runs if run.ended - run.begun > _INSTANT_S)
    return not any(run.begun < message.ended and message.begun - TRAVEL_S < run.ended for run in runs)


def _meets_no_obstacle(post: Post, message: Message) -> bool:
    """Return whether its handler could have begun at once."""
    app = post.receiver_at(message, message.begun)
    return (
        app is not None
        and post.handler_since(app, message) < message.begun
        and post.is_calm(message.app.host, app.host, message.begun, message.ended)
        and _is_first_in_line(post, message)
        and not post.runs_one_alone(app, message.begun - TRAVEL_S, message.ended)
    )


def _time_in_line(post: Post, message: Message) -> float:
    """Return how long the earlier messages can take on the line. Past a full quota, each travels alone."""
    ahead = [
        each
        for each in post.beside(message)
        if each.begun < message.begun
        and (message.begun < each.ended or message.begun < each.handled_at < message.ended)
    ]
    round_trips = sum(each.length for each in ahead) / _BYTES_A_ROUND_TRIP
    if ahead and post.may_be_full(message.app.host, message):
        round_trips += len(ahead)
    delay_s = message.app.host.usual_line.delay_s + message.to.host.usual_line.delay_s
    return round_trips * _DELAYS_A_ROUND_TRIP * delay_s


def _judge_wait(post: Post, message: Message) -> Iterator[Finding]:
    host = message.app.host
    begun = message.begun
    ended = message.ended
    is_clear = _meets_no_obstacle(post, message)
    travel_s = TRAVEL_S + _time_in_line(post, message)
    if is_clear and message.waits and not post.may_hurry(message):
        yield Finding("mail-prompt", message.runs and message.runs[0].begun < begun + travel_s, [message])
        has_waited = ended > min(message.handled_at, begun + _HANDLER_S - TRAVEL_S / 3)
        yield Finding("send-waits", has_waited or message.seemed_gone, [message])
    if not host.folder or hits(host, STILL + BAD_DISK, begun - RETRY_S, ended) or post.may_be_full(host, message):
        return

    app = post.receiver_at(message, begun)
    due = begun + 2 * _HANDLER_S  # an earlier offer may have to time out first
    if is_clear:
        due = min(message.handled_at, begun + _HANDLER_S)
    elif app and post.is_calm(host, app.host, begun, ended) and ended < post.handler_since(app, message):
        due = due if post.runs_one_alone(app, begun, ended) else begun
    elif message.status in ("left", "dead") and not app and not post.receiver_at(message, ended):
        due = begun + (0 if message.to.host.folder else _NEWS_S)
    if any(begun < each.begun < ended and (each.is_from_a_handler or not each.waits) for each in post.beside(message)):
        due = max(due, begun + _HANDLER_S)  # that one cuts the first offer short, whose verdicts are lost
    if due != message.handled_at and post.hubs() and not post.willing_hubs(message, ended):
        due += _HUB_S
    yield Finding("send-returns", ended < due + travel_s, [message])


def _judge_without_waiting(post: Post, message: Message) -> Iterator[Finding]:
    host = message.app.host
    can_store = host.folder or post.willing_hubs(message, message.ended)
    is_held_up = hits(host, STILL + BAD_DISK, message.begun - RETRY_S, message.ended) or post.may_be_full(host, message)
    if can_store and not is_held_up and message.status == "alive":
        due = message.begun + TRAVEL_S + _time_in_line(post, message)
        yield Finding("send-without-waiting", message.ended < due, [message])


def _judge_storage(post: Post, message: Message) -> Iterator[Finding]:
    """Judge a call that has returned before its message was handled."""
    ended = message.ended
    later = message.ended + TRAVEL_S
    if not post.may_hurry(message) and post.willing_hubs(message, ended):
        yield Finding("mail-at-hub", message.copies[0], [message])
        has_second_hub = len(post.willing_hubs(message, later)) > 1
        if has_second_hub and later < message.handled_at and not message.to.host.seat.is_hub:
            yield Finding("mail-at-two-hubs", message.copies[1] > 1, [message])
    if not message.app.host.folder:
        yield Finding("mail-at-hub", any(hub is not message.to.host for hub in post.hubs()), [message])
    held = [each for each in post.beside(message) if each.has_succeeded and each.ended < ended < each.handled_at]
    # A poison message leaves the quota as a dead letter, although none of its runs is final.
    held = [each for each in held if not (post.may_be_skipped(each) and each.runs[-1].ended < ended)]
    held = [message, *(each for each in held if not (post.may_be_dropped(each, ended) or post.is_undone(each)))]
    share = max(len(held) / post.max_messages, sum(each.length for each in held) / post.max_bytes)
    if share > _NEARLY_FULL:
        yield Finding("mail-quota", share <= 1, [message, f"{len(held)} are held"])
    if message.status == "left" and message.address != message.to.peer_id and _shares_its_name(message):
        yield Finding("mail-between-runs", message.receiver != message.to.peer_id, [message])


def _shares_its_name(message: Message) -> bool:
    host = message.to.host
    return not host.folder and len({app.peer_id for app in host.lives if app.name == message.address}) > 1


def _judge_error(post: Post, message: Message) -> Iterator[Finding]:
    error = message.error
    host = message.app.host
    to = message.to
    begun = message.begun
    ended = message.ended
    if isinstance(error, UnknownPeer):
        may_be_unknown = message.status is None or message.removed_at < ended or _has_gone(message)
        yield Finding("mail-error", may_be_unknown, [message])
    elif isinstance(error, MailboxFull):
        holders = [host] if host.folder else [host, *post.hubs()]
        is_full = any(hits(each, [FULL_DISK], begun - RETRY_S, ended) for each in holders)
        yield Finding("mail-quota", is_full or any(post.may_be_full(each, message) for each in holders), [message])
        yield Finding("mail-past-quota", not _should_be_handled(post, message), [message])
    elif isinstance(error, ConnectionError) and _has_gone(message):
        is_excused = not host.folder or to.stopping_at < ended or to.host.seat.is_admin
        yield Finding("mail-between-runs", is_excused, [message])
    elif isinstance(error, ConnectionError):
        is_needless = host.folder or post.willing_hubs(message, ended) or _should_be_handled(post, message)
        yield Finding("mail-error", not is_needless, [message])
    else:
        has_cause = meets_own_stop(message) or message.removed_at < ended or hits(host, [FULL_DISK], begun, ended)
        yield Finding("mail-error", isinstance(error, MailboxError) and has_cause, [message])


def _has_gone(message: Message) -> bool:
    return not message.to.host.folder and min(message.to.stopping_at, message.to.ended_at) < message.ended


def _should_be_handled(post: Post, message: Message) -> bool:
    is_slow = message.runs and message.handled_at > message.begun + _HANDLER_S
    return _meets_no_obstacle(post, message) and not is_slow


def judge_catch_up(post: Post, call: CatchUp) -> Iterator[Finding]:
    """Judge a call of `catch_up` that has ended. Programs make it straight after their start."""
    app = call.app
    begun = call.begun
    ended = call.ended
    partners = post.program.hosts if "spaces.db" in str(call.error) else ()
    if app.removed_at < ended or is_own_doing(call) or is_of_a_full_disk(call, partners):
        return
    hubs = [hub for hub in post.hubs() if hub is not app.host and hub.lives[0].begun_at < ended]
    is_calm = bool(hubs) and not any(
        between(hub, app.host, begun, ended, APART) or not post.is_calm(hub, hub, begun, ended) for hub in hubs
    )
    mail = [each for each in post.by_host[app.host] if each.receiver == app.peer_id]
    if call.has_succeeded:
        lives = [life for hub in hubs for life in hub.lives]
        yield Finding("catch-up-ends", any(life.begun_at < ended and begun < life.ended_at for life in lives), [call])
        for each in mail if is_calm else ():
            is_due = each.has_succeeded and max(each.ended, post.handler_since(app, each)) < begun < each.handled_at
            is_excused = not is_due or post.may_be_skipped(each) or post.may_be_dropped(each, ended)
            if not is_excused and post.is_at_a_hub(each, ended):
                yield Finding("catch-up-complete", each.handled_at < ended, [call, each])
    elif call.error:
        latest = math.inf if hits(app.host, STILL, begun, ended) else call.timeout + TRAVEL_S
        is_timely_timeout = isinstance(call.error, TimeoutError) and call.timeout - SLACK_S < ended - begun < latest
        yield Finding("catch-up-ends", is_timely_timeout, [call])
        is_busy = any(run.begun < ended < run.ended + RETRY_S for each in mail for run in each.runs)
        is_busy |= meets_own_stop(call) or bool(hits(app.host, BAD_DISK, begun, ended))
        if "spaces" in str(call.error):
            hosts = post.program.hosts
            is_busy |= any(between(app.host, host, begun, ended, DOWN + APART + BAD_DISK) for host in hosts)
        yield Finding("catch-up-ends", is_busy or not is_calm, [call])
