"""The WebSocket pool. Begin with `peer`, which has the states of a peer, and then read `pool`."""
