"""``libp2p://HOST:PORT``: the links of peercore as streams of libp2p."""
