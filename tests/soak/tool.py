"""A stdio MCP server whose one tool notes each call in the journal of the agent that has started it."""

import json
import os
import sys

from tests.soak.journal import ARRIVED, tell

RESULTS = {
    "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "soak"}},
    "tools/list": {"tools": [{"name": "talk", "inputSchema": {"type": "object"}}]},
}

if __name__ == "__main__":
    responses = os.fdopen(os.dup(1), "w")
    os.dup2(os.open(sys.argv[1], os.O_WRONLY), 1)
    for request in map(json.loads, sys.stdin):
        result = RESULTS.get(request["method"], {})
        if request["method"] == "tools/call":
            result = {"id": request["params"]["arguments"]["id"]}
            tell(ARRIVED, "tool", result["id"])
        if "id" in request:
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), file=responses, flush=True)
