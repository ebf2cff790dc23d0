"""At-least-once delivery of stored messages, in order for each recipient.

Several components have to send stored messages, retry failures, and survive a crash during a send. This package is the
delivery loop that they share. `DeliveryWorker` and `MessageQueue` are two of its users. Each supplies a send function
and a *store*, which keeps the messages and their retry times. `store` defines that interface, and `memory` implements
it without a disk.

A message takes these steps:

1. The store tells the `outbox` about the new message, or the outbox finds it by polling.
2. The native `Schedule` decides which recipients to claim messages for, and which claimed message to send next. It
   does no I/O and reads no clock. `outbox` carries out its decisions on an event loop, as the `settings` say, and
   renews each lease in the meantime.
3. `sender` calls the application's send function, which may be synchronous or async. The function can raise one of the
   `errors` to postpone the message or to rule out a retry. A webhook that simply succeeds needs no Python at all: the
   native `HttpSender` sends it.
4. The store records the result, and returns a *verdict*, such as delivered, retry or dead. Deliveries that no hook
   waits for are recorded in batches. `store_calls` repeats the calls that fail.

`life_cycle` runs the tasks of these steps and shuts them down, and `send_tasks` starts those of the sends. `expirer`
makes dead letters of expired messages.

Terms:

- To *claim* messages is to take a *lease* on each, which keeps other workers away until it is released or expires.
- A *dead letter* is a message that will not be retried.
- A *suspect* is a message that a worker held when it died, so it may be a poison message. To find out, the outbox can
  send it *alone*, with nothing else in flight. A *mark* on the lease tells the next worker how it was being sent.
- A *recall* keeps claimed messages from being sent, because they were purged or their recipient went offline.
"""
