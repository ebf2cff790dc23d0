"""A stdio MCP server without the SDK, which misbehaves on request."""

import json
import os
import signal
import subprocess
import sys
import time

for line in sys.stdin:
    request = json.loads(line)
    method, result = request["method"], {"pid": os.getpid()}
    if method == "initialize" and "modern" in sys.argv:
        print(
            json.dumps({"jsonrpc": "2.0", "id": request["id"], "error": {"code": -32022, "message": "no"}}), flush=True
        )
        continue
    if method == "tools/list":
        is_first = "cursor" not in request["params"]
        result = {"tools": [{"name": "first"}], "nextCursor": "2"} if is_first else {"tools": [{"name": "second"}]}
    elif method == "crash":
        subprocess.Popen(["sleep", "600"])  # which keeps stdout open
        os._exit(1)
    elif method == "noise":
        sys.stdout.buffer.write(b'Listening...\n\xff\xfe\n[1]\n{"level": "info"}\n\n')
    elif method == "huge":
        result = "x" * (17 << 20)
    elif method == "echo":
        result = request["params"]
    if "id" in request:
        print(json.dumps({"result": result, "jsonrpc": "2.0", "id": request["id"]}), flush=True)
    if method == "hang":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        time.sleep(600)
