"""A server that only listens: `python hearing.py tcp|udp PORT FILE`, on the loopback device.

The file is there once the port is open, and gets all that comes by datagrams or the first client.
"""

import socket
import sys


def hear(protocol: str, port: str, path: str) -> None:
    if protocol == "tcp":
        server = socket.create_server(("127.0.0.1", int(port)))
    else:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind(("127.0.0.1", int(port)))
    with open(path, "wb", buffering=0) as file:
        source = server.accept()[0] if protocol == "tcp" else server
        while data := source.recv(1 << 16):
            file.write(data)


if __name__ == "__main__":
    hear(*sys.argv[1:])
