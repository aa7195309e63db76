"""The reverse proxy under the ingress and the function gateway: HTTP/1.1, HTTP/2 and WebSocket.

A Trio task for each connection would cost several times what a request costs here. So the sockets
are in one epoll instance, which one Trio task serves, and everything else is callbacks.

The life of a request
    1. server.py accepts a client, and loop.py reads and writes its socket, with TLS if it has that.
    2. http1.py or http2.py parses the request into an Exchange (exchange.py), and hands it to the
       ingress or the gateway. http2.py uses libnghttp2 (nghttp2.py), and repairs.py rewrites the
       odd heads of HTTP/1.1 that are to pass.
    3. They choose one of the tasks that the daemon has named (feed.py), and let forwarded.py say
       who the client is.
    4. relay.py gets a connection to that task from its Backend (backends.py), and passes on both
       bodies as they come. Whichever side reads slowly pauses the other.
    An answer that needs Trio, such as one of the gateway's own API, goes through bridge.py.

program.py runs a proxy as a process, which takes over the ports of the one before (handover.py).

What always holds
    - No byte of a client's framing reaches a task. Each request is parsed strictly and written
      again, so the two cannot disagree about where it ends.
    - A request is sent twice only if that is safe, or if the first task has not received it.
    - A connection to a task that a client has logged in (Negotiate, NTLM) serves only that client.
    - Every buffer and every wait has a limit, and one service cannot take all the room.
    - The daemon only says where the tasks are. No request passes through it or waits for it.
"""
