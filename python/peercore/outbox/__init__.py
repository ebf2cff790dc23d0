"""At-least-once delivery of stored messages, in order for each recipient.

A `store` keeps messages, their leases and their retry times. The `schedule` decides what to claim and what to send, and
knows no clock or task. The `outbox` carries that out on an event loop, and calls the send function through a `sender`.
"""
