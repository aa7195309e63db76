"""A program for tests/test_machine.py: prints what fails among 40 sandboxes of one host."""

from __future__ import annotations

import socket
import tempfile
from itertools import permutations
from pathlib import Path

import trio

from overlay.netns import run_in_netns
from swarmlet.runtime.syscalls import inotify
from tests.overlay.lab import Task, laboratory, reconciling, settle, socket_in, topology_of
from tests.overlay.shop import SHOP

TASKS = [Task(f"t{number}", 0, (SHOP,), number) for number in range(10, 50)]
PORT, SECONDS = 9000, 0.9  # less than TCP waits for its second try


def all_pairs(host):
    sockets = {task: socket_in(host.sandbox(task.name), socket.SOCK_DGRAM) for task in TASKS}
    for sock in sockets.values():
        sock.bind(("", PORT))
        sock.settimeout(SECONDS)
    for sender, receiver in permutations(TASKS, 2):
        sockets[sender].sendto(b"?", (str(receiver.address(SHOP)), PORT))
        sockets[receiver].recv(1)


def connections(host):
    def work():
        with socket.create_server(("", PORT)) as server:
            for number in range(10_000):
                with socket.create_connection((f"127.0.1.{number % 250}", PORT), SECONDS):
                    server.accept()[0].close()

    run_in_netns(host.sandbox(TASKS[0].name), work)


def watchers(host):
    for _ in range(4 * len(TASKS)):
        inotify()


async def main():
    with tempfile.TemporaryDirectory() as folder, laboratory(Path(folder), hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, TASKS))
        settle(*(host.sandbox(task.name) for task in TASKS))
        for trial in connections, all_pairs, watchers:
            try:
                trial(host)
            except OSError:
                print(trial.__name__)


if __name__ == "__main__":
    trio.run(main)
