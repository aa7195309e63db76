"""A web server that records what is posted to it. As a program: ADDRESS PORT DIRECTORY.

It appends each request to the file `requests`, unless a file `status` has an error code.
"""

import json
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Webhook:
    def __init__(self, directory):
        self._requests, self._status = Path(directory, "requests"), Path(directory, "status")
        self._requests.touch()

    def answer_with(self, status, reason=""):
        self._status.write_text(f"{status} {reason}")

    def requests(self):
        return [json.loads(line) for line in self._requests.read_text().split("\n")[:-1]]

    def messages(self):
        return [json.loads(request["body"]) for request in self.requests()]

    def server(self, address, port):
        requests, status_file = self._requests, self._status

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"])).decode()
                code, _, reason = (
                    status_file.read_text() if status_file.exists() else ""
                ).partition(" ")
                status, text = int(code or 200), (reason + self.path).encode()
                if status == 200:
                    headers = {name.lower(): value for name, value in self.headers.items()}
                    request = {"path": self.path, "headers": headers, "body": body}
                    with requests.open("a") as file:
                        file.write(json.dumps(request) + "\n")
                self.send_response(status)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)  # as servers do that quote what they refuse

            def log_message(self, *_):
                pass

        return ThreadingHTTPServer((address, port), Handler)


@contextmanager
def on_loopback(directory, tls=None):
    """Yield a webhook and its address. *tls* is an SSLContext."""
    hook = Webhook(directory)
    with hook.server("127.0.0.1", 0) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield hook, f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


if __name__ == "__main__":
    Webhook(sys.argv[3]).server(sys.argv[1], int(sys.argv[2])).serve_forever()
