"""The multi-hop router. Begin with `router.py`, which joins the other modules."""
