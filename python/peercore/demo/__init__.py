"""The demonstration behind ``python -m peercore demo``: acts with real processes on loopback, which check themselves.

`acts.program` lists them. Each has a module that plays it, and most have others that are run as its processes.
"""
