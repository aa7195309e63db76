"""lazydocker, as a person uses it: keys are pressed, and the screen is read."""

from __future__ import annotations

import os
import pty
import select
import subprocess
import termios
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import docker
import pyte

from tests.clients.groups import TIMEOUT, eventually, remove_containers, run_groups

IMAGE = "busybox:latest"
ROWS, COLUMNS = 60, 200
#: The keys of its panels, and that of a panel's next tab.
CONTAINERS, IMAGES, VOLUMES, NETWORKS, NEXT_TAB = "3", "4", "5", "6", "]"
#: Seconds after which a person presses Enter again in a menu that has not closed.
AGAIN_AFTER = 20
#: Seconds for which a person looks at a tab before going on to the next.
TAB_SECONDS = 4

client = docker.from_env(timeout=TIMEOUT)


class Person:
    def __init__(self, terminal: int) -> None:
        self._terminal = terminal
        self._screen = pyte.Screen(COLUMNS, ROWS)
        self._stream = pyte.ByteStream(self._screen)

    def look(self) -> str:
        while select.select([self._terminal], [], [], 0)[0]:
            self._stream.feed(os.read(self._terminal, 1 << 16))
        return "\n".join(self._screen.display)

    def press(self, keys: str, *, see: tuple[str, ...] | str = ()) -> None:
        os.write(self._terminal, keys.encode())
        texts = (see,) if isinstance(see, str) else see
        eventually(self.look, until=lambda screen: all(text in screen for text in texts))

    def find_tab(self, *, see: tuple[str, ...]) -> None:
        """Go round the tabs: after one key the graphs of Stats may still be on the screen."""

        def shows(screen: str) -> bool:
            return all(text in screen for text in see)

        look = self._pressing(NEXT_TAB, TAB_SECONDS, lambda screen: not shows(screen))
        eventually(look, until=shows)

    def remove(self, *, menu: str, left: Callable[[], Any]) -> None:
        """Take the first choice of the *menu* for removals, and wait until nothing is *left*.

        The daemon is asked once at most: the menu closes before that. A failure shows the screen.
        """
        self.press("d", see=menu)
        look = self._pressing("\r", AGAIN_AFTER, lambda screen: menu in screen)
        eventually(lambda: (look(), left()), until=lambda found: not found[1])

    def _pressing(self, key: str, every: float, when: Callable[[str], bool]) -> Callable[[], str]:
        """Return a look() that presses *key* *when* the screen asks for it, not too often."""
        due = 0.0

        def look() -> str:
            nonlocal due
            if when(screen := self.look()) and time.monotonic() >= due:
                due = time.monotonic() + every
                self.press(key)
            return screen

        return look


@contextmanager
def lazydocker() -> Iterator[Person]:
    leader, follower = pty.openpty()
    termios.tcsetwinsize(leader, (ROWS, COLUMNS))
    process = subprocess.Popen(
        ["setsid", "--ctty", "lazydocker"],
        stdin=follower,
        stdout=follower,
        stderr=follower,
        cwd=os.environ["HOME"],
        env={**os.environ, "TERM": "xterm"},
    )
    try:
        yield Person(leader)
    finally:
        process.kill()
        process.wait()
        os.close(follower)
        os.close(leader)


def run(**more: Any) -> Any:
    command = ["sh", "-c", "echo began; while read line; do echo got $line; done"]
    options = {"detach": True, "stdin_open": True, "stop_signal": "SIGKILL"}
    return client.containers.run(IMAGE, command, name="lazy-box", **options, **more)


def look_at_a_container() -> None:
    box = run(environment={"COLOUR": "green"}, ports={"80/tcp": 8080}, volumes=["kept:/data"])
    with lazydocker() as person:
        person.press("", see=("lazy-box", "8080->80/tcp"))
        person.press(CONTAINERS, see="began")
        person.find_tab(see=("CPU (%)", "Memory (%)", "PIDs: 1"))
        person.find_tab(see=("COLOUR", "green"))
        person.find_tab(see=(box.id, "volume: kept", "8080: 80/tcp"))
        person.find_tab(see=("PPID", "sh -c echo began"))
    box.remove(force=True)


def steer_a_container() -> None:
    box = run(tty=True)
    with lazydocker() as person:
        person.press("", see="lazy-box")
        person.press(CONTAINERS, see=("began", "running"))
        person.press("p", see="paused")
        person.press("p", see="running")
        person.press("E", see="/ #")
        person.press("echo $((6 * 7))th; exit\n", see=("42th", "Press enter"))
        person.press("\n", see="lazy-box")
        person.press("s", see="Are you sure")
        person.press("y", see="exited (137)")
        person.press("r", see="running")
        box.kill()
        person.press("", see="exited (137)")
        person.remove(menu="remove with volumes", left=partial(client.api.containers, all=True))


def look_at_the_rest() -> None:
    client.images.get(IMAGE).tag("aaa", "second")
    client.volumes.prune({"all": True})
    volume = client.volumes.create("lazy-volume", labels={"kept": "for-nothing"})
    network = client.networks.create("aaa-network", driver="bridge")
    with lazydocker() as person:
        person.press("", see=("lazy-volume", "aaa-network"))
        person.press(IMAGES, see=("aaa:second", "COMMAND"))
        person.press(VOLUMES, see=("for-nothing", volume.attrs["Mountpoint"]))
        person.remove(menu="force remove", left=client.volumes.list)
        person.press(NETWORKS, see=network.id)
        person.remove(menu="docker network rm", left=partial(client.api.networks, ["aaa-network"]))


if __name__ == "__main__":
    groups = look_at_a_container, steer_a_container, look_at_the_rest
    run_groups(groups, partial(remove_containers, client))
