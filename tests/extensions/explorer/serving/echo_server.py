"""Describe each request in its reply. `/hang-up` gets no reply, `/status/N` that status, and `/sleep/N` takes N ms."""

import json
import os
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        action, _, argument = self.path.removeprefix("/").partition("/")
        if action == "hang-up":
            return
        if action == "sleep":
            time.sleep(int(argument) / 1000)
        description = {
            "path": self.path,
            "body": self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(),
            "cookie": self.headers.get("Cookie"),
            "host": self.headers.get("Host"),
            "replica": os.environ["TENFOLD_REPLICA"],
        }
        self.send_response(int(argument) if action == "status" else 200)
        if "X-Set-Cookie" in self.headers:
            self.send_header("Set-Cookie", self.headers["X-Set-Cookie"])
        self.end_headers()
        self.wfile.write(json.dumps(description).encode())

    do_GET = do_POST = answer


class Server(ThreadingHTTPServer):
    request_queue_size = 128  # With the default of 5, a burst of connections would wait for retransmissions.


if __name__ == "__main__":
    Server(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
