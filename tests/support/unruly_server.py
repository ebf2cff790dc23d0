"""A stdio MCP server without the SDK, which misbehaves as its arguments (`name` or `name=value`) and requests say."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

options = dict(word.partition("=")[::2] for word in sys.argv[1:])
tools, lists = ["second"], 0


def say(**message):
    if "text_ids" in options and "id" in message:
        message["id"] = str(message["id"])
    with suppress(BrokenPipeError):  # a node may be killed while it asks for the tools
        print(json.dumps(message), flush=True)


def save(*_):
    time.sleep(0.2)
    with suppress(BrokenPipeError):
        print("saving " * 100_000, flush=True)  # more than a pipe holds
    Path(options["save"]).touch()
    os._exit(0)


def refusal(params):
    if "modern" in options:
        return {"code": -32022, "message": "no"}
    if "login" in options and not Path(options["login"]).exists():
        return {"code": -32603, "message": "the login has expired"}
    if "version" in options and params["protocolVersion"] != options["version"]:
        return {"code": -32602, "message": "unsupported", "data": {"supported": [options["version"]]}}
    return None


if "lock" in options:
    fcntl.flock(os.open(options["lock"], os.O_CREAT | os.O_WRONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
if "save" in options:
    signal.signal(signal.SIGTERM, save)

for line in sys.stdin:
    request = json.loads(line)
    method, params, result = request.get("method"), request.get("params"), {"pid": os.getpid()}
    if method == "initialize":
        if error := refusal(params):
            say(jsonrpc="2.0", id=request["id"], error=error)
            continue
        result |= params
    elif method == "tools/list":
        lists += 1
        if "restless" in options:
            say(jsonrpc="2.0", method="notifications/tools/list_changed")
        page = [{"name": name} for name in (tools if "cursor" in params else ["first"])]
        result = {"tools": page} | ({} if "cursor" in params else {"nextCursor": "2"})
    elif method == "server/discover" and "discover" in options:
        if not Path(options["discover"]).exists():
            continue
        result = {"supportedVersions": ["2026-07-28"]}
    elif method == "add_tool":
        tools.append(params["name"])
    elif method == "lists":
        result = lists
    elif method == "crash":
        subprocess.Popen(["sleep", "600"])  # which keeps stdout open
        os._exit(1)
    elif method == "noise":
        sys.stdout.buffer.write(b'Listening...\n\xff\xfe\n[1]\n{"level": "info"}\n\n')
    elif method == "huge":
        result = "x" * (17 << 20)
    elif method in ("echo", None):
        result = params if method else request
    elif method == "write":
        sys.stdout.buffer.write(params["line"].replace("ID", str(request["id"])).encode("latin-1") + b"\n")
        sys.stdout.flush()
        continue
    if "id" in request:
        say(result=result, jsonrpc="2.0", id=request["id"])
    if method == "hang":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        time.sleep(600)

if "save" in options:
    save() if "at_eof" in options else time.sleep(600)
