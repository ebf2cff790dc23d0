"""One mesh of agents: one ticket to join, one member list, one access rule."""
