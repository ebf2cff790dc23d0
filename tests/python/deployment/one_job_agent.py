"""An agent for gunicorn's sync worker. While it answers one chat, the others wait in the listening socket's backlog."""

import json
import time


def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/event-stream")])
    if environ["REQUEST_METHOD"] != "POST":
        return []
    words = json.load(environ["wsgi.input"])["messages"][-1]["content"].split()
    time.sleep(0.6)
    return [b'data: {"model": "cat"}\n\n' * len(words), b"data: [DONE]\n\n"]
