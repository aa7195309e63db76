"""HTTP/1.1 servers and clients on Trio and h11, shared by the daemon's API and the add-ons.

    listeners.py     accepts clients on a Unix socket or on TCP; connections.py limits them by user
    serving.py       reads requests from a connection and writes the responses, within limits
    exchange.py      the request, and the kinds of response: JSON, a stream, an upgraded connection
    upstream.py      a connection to a server to which requests are forwarded
    websocket.py     WebSocket, and basicauth.py HTTP's Basic authentication

What always holds
    - A client that goes away cancels its request, and a slow one times out.
    - Invalid input leads to an HTTP error or a closed connection.
"""
