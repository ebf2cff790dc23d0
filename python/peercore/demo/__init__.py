"""The demonstration behind ``python -m peercore demo``, in seven acts.

First a web application under real HTTP traffic, good and bad; then an agent that sleeps while messages for it are
stored, and wakes; then three nodes that gossip, one of which is killed; then agents that call each other, one of which
is killed and comes back; then messages over a relay that is killed in the middle; then agents with encrypted links
between them, and a service that speaks only HTTP; and last, requests over onion relays, none of which knows both ends.
"""
