"""The order of mail against a model, while requests are delayed and lost, members restart, and hubs vanish."""

import random
from functools import partial

import pytest

from peercore.mailbox.backlog import Backlog, Mail
from peercore.mesh.mail.order import Order

pytestmark = pytest.mark.integration


class Holder:
    def __init__(self, name):
        self.name, self.backlog = name, Backlog()
        self.restart()

    def restart(self):
        kept, self.backlog = self.backlog.mails, Backlog()
        self.order, self.pending = Order(self.backlog, self.name), {}
        for letter in kept:
            self.store(letter)

    def store(self, letter):
        if letter not in self.backlog.mails:
            self.backlog.add(Mail(letter, "sender", 1, 0.0))


class World:
    """A letter is its type and its number, as "a17". `network` holds what is on its way, in no order."""

    def __init__(self, seed):
        self.random, self.network = random.Random(seed), []
        self.sender, self.hubs = Holder("sender"), [Holder("hub 1"), Holder("hub 2")]
        self.sent, self.handled, self.handlers, self.epoch = [], [], "", b""

    def holder(self):
        return self.random.choice([self.sender, *self.hubs])

    def request(self, holder, peer, serve, on_response):
        def respond(response):
            if holder.pending.get(peer) is respond:
                del holder.pending[peer]
                on_response(response)

        if holder.pending.setdefault(peer, respond) is respond:
            self.network.append(lambda: self.network.append(partial(respond, serve())))

    def receive(self, skipped_in, letter):
        if skipped_in not in (None, self.epoch):
            return "rewind", self.epoch
        if letter not in self.handled:
            if letter is None or letter[0] not in self.handlers:
                return "skip", self.epoch
            assert letter == next(each for each in self.sent if each[0] in self.handlers and each not in self.handled)
            self.handled.append(letter)
        return "handled", self.epoch

    def offer(self):
        def on_response(response):
            if response[0] == "rewind":
                holder.order.rewind()
            elif response[0] == "handled":
                holder.backlog.remove(mail)
            elif mail:
                holder.order.skip(mail, response[1])

        holder = self.holder()
        mail = holder.order.next()
        self.request(holder, "receiver", partial(self.receive, holder.order.skipped_in, mail and mail.id), on_response)

    def place(self):
        hub, order = self.random.choice(self.hubs), self.sender.order
        if letters := order.lacking_at(hub.name):
            mail = letters[0]
            self.request(self.sender, hub, partial(hub.store, mail.id), lambda _: order.placed(hub.name, mail))

    def send(self):
        self.sent.append(f"{self.random.choice('ab')}{len(self.sent)}")
        self.sender.store(self.sent[-1])
        if self.random.random() < 0.5:
            self.sender.order.release()

    def carry(self):
        if self.network:
            self.network.pop(self.random.randrange(len(self.network)))()

    def fault(self):
        match self.random.randrange(5):
            case 0:
                self.holder().restart()
            case 1:
                self.holder().pending.clear()  # it gives up, and its requests may still arrive
            case 2:
                self.network.clear()
            case 3:
                self.hubs[self.random.randrange(2)] = Holder(f"hub {self.random.random()}")
            case 4:
                self.handlers, self.epoch = self.random.choice(["", "a", "b", "ab"]), self.random.randbytes(8)


@pytest.mark.parametrize("seed", range(40))
def test_the_next_letter_to_be_handled_is_always_the_oldest_that_has_a_handler(seed):
    world = World(seed)
    steps = world.send, world.fault, world.offer, world.place, world.carry
    for step in world.random.choices(steps, [1, 1, 5, 5, 15], k=2000):
        step()
    world.handlers, world.epoch = "ab", b"the last"
    world.sender.restart()
    for step in world.random.choices([world.offer, world.carry], k=4000):
        step()
    assert sorted(world.handled) == sorted(world.sent)
    assert not world.sender.backlog.mails
