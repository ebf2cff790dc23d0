from hop_nodes import hop_fast_path  # noqa: F401
from http_fleet import fleet, router_time  # noqa: F401
