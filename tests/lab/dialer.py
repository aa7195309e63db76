"""Connections from the lab's LAN, for a test process that is not on it."""

from __future__ import annotations

import os
import queue
import socket
import threading
from concurrent.futures import Future

import trio

from swarmlet.runtime import syscalls


class Dialer:
    """Makes sockets in the lab's network, which this process is not in.

    A socket belongs to the namespace of the thread that makes it, whoever uses it then.
    """

    def __init__(self, namespace: str) -> None:
        self._wanted: queue.SimpleQueue[Future[socket.socket] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, args=(namespace,), daemon=True)
        self._thread.start()

    def _work(self, namespace: str) -> None:
        fd = os.open(namespace, os.O_RDONLY)
        syscalls.setns(fd, syscalls.CLONE_NEWNET)
        os.close(fd)
        while (wanted := self._wanted.get()) is not None:
            wanted.set_result(socket.socket())

    def _socket(self) -> trio.socket.SocketType:
        wanted: Future[socket.socket] = Future()
        self._wanted.put(wanted)
        return trio.socket.from_stdlib_socket(wanted.result())  # a thread that only makes sockets

    async def listen(self, host: str, port: int) -> trio.SocketListener:
        made = self._socket()
        await made.bind((host, port))
        made.listen()
        return trio.SocketListener(made)

    async def connect(self, host: str, port: int) -> trio.SocketStream:
        made = self._socket()
        try:
            await made.connect((host, port))
        except BaseException:
            made.close()
            raise
        return trio.SocketStream(made)

    def close(self) -> None:
        self._wanted.put(None)
        self._thread.join()
