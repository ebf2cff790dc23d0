from hop_nodes import hop_fast_path  # noqa: F401
