"""A git server for HTTP and HTTPS that asks for a token: `git http-backend` behind http.server.

As a program it takes an address, a port and the directory with the repositories.
"""

import base64
import os
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TOKEN = "glpat-s3cret"
LOGIN = base64.b64encode(f"git:{TOKEN}".encode()).decode()


class Repository:
    def __init__(self, folder):
        self.folder = Path(folder)
        self.folder.mkdir(parents=True)
        self.git("init", "--quiet", "--initial-branch=main")

    def git(self, *words):
        author = "-c", "user.name=test", "-c", "user.email=test@example.com"
        done = subprocess.run(
            ["git", *author, *words], cwd=self.folder, capture_output=True, text=True, check=True
        )
        return done.stdout.strip()

    def commit(self, files):
        """Write *files*, which are by their paths, and return the commit's ID."""
        for name, content in files.items():
            (path := self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "change")
        return self.git("rev-parse", "HEAD")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.bodies.append(body)
        if self.headers.get("Authorization") != f"Basic {LOGIN}":
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        path, _, query = self.path.partition("?")
        variables = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": self.server.folder,
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "REQUEST_METHOD": self.command,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
        }
        done = subprocess.run(
            ["git", "http-backend"], input=body, env=variables, capture_output=True, check=False
        )
        self.send_response(404 if done.stdout.startswith(b"Status:") else 200)
        self.send_header("Content-Length", str(len(done.stdout.partition(b"\r\n\r\n")[2])))
        self.flush_headers()
        self.wfile.write(done.stdout)

    def do_GET(self):
        self.do_POST()

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    def __init__(self, address, folder):
        super().__init__(address, Handler)
        self.folder, self.bodies = str(folder), []

    def server_bind(self):
        self.socket.bind(self.server_address)  # without looking its own name up
        self.server_address = self.socket.getsockname()

    @property
    def fetches(self):
        return sum(b"command=fetch" in body for body in self.bodies)


if __name__ == "__main__":
    Server((sys.argv[1], int(sys.argv[2])), sys.argv[3]).serve_forever()
