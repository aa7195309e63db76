"""The builder by BuildKit's protocol: for Docker's buildx plugin, and for Compose.

The problem. `docker build` speaks BuildKit's gRPC: it has the daemon solve a frontend, and the
daemon asks back for files, secrets and logins over a session that the client has opened.

The life of a build
    1. The client upgrades a connection at /session and another one at /grpc (swarmlet/grpc).
       sessions.py keeps the first: there the client is the server.
    2. control.py answers on the second. Control.Solve waits for what the client's own calls of
       LLBBridge come to: Solve with the frontend dockerfile.v0 is a build, Return ends it.
    3. frontend.py reads what is asked in the frontend's options; filesync.py gets the context by
       fsutil's protocol and makes the tar of it that the builder takes.
    4. status.py tells the steps as BuildKit does, to the client that called Control.Status.

Tilt, Docker's client 20.10 and several libraries have the session, but ask by `POST /build` with
`version=2`, and get the same messages in its answer. sessions.py joins the requests of such a
build.

What always holds
    - Only dockerfile.v0 is solved, by our own builder. Graphs of other frontends are refused.
    - A build ends with the call that asked for it, and so with its client.

protocol.py has the messages. All of it is imported when the first such client comes.
"""
