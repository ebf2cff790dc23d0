"""A stdio MCP server without an SDK, which starts quickly and tells what it was given."""

import json
import os
import sys
import time


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def main():
    seen, prompts = [], []
    for line in sys.stdin:
        seen.append(message := json.loads(line))
        match message:
            case {"method": "initialize"}:
                result = {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}}
            case {"method": "tools/list"}:
                result = {"tools": [{"name": name} for name in ("tell", "ignore", "freeze", "change")]}
            case {"method": "prompts/list"}:
                result = {"prompts": prompts}
            case {"params": {"name": "ignore"}}:
                continue
            case {"params": {"name": "freeze"}}:
                time.sleep(600)
            case {"params": {"name": "change"}}:
                prompts.append(result := {"name": "new"})
                send(method="notifications/prompts/list_changed")
                send(method="notifications/resources/updated", params={"uri": "a://b"})
            case _:
                result = {"pid": os.getpid(), "env": dict(os.environ), "cwd": os.getcwd(), "seen": seen}
        if "id" in message:
            send(id=message["id"], result=result)


if __name__ == "__main__":
    main()
