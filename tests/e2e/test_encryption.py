"""A new swarm encrypts its networks, and that costs it no outage."""

from __future__ import annotations

import hmac
import json
import struct
import sys
import time
from base64 import b64decode
from functools import partial
from hashlib import blake2s

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from swarmlet.network.encryption import KEYS_FILE, REVIEW
from swarmlet.network.tunnelkeys import TunnelKey, TunnelKeys
from swarmlet.util.recordfile import read_record
from tests.e2e.cluster import WAITS_FOR_NODE, Swarm, swarm
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5

WORD = "a-word-for-one-service"
#: Runs a command, and prints how many VXLAN packets on eth0 held WORD meanwhile.
CAPTURE = f"""
import contextlib, socket, subprocess, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
wire.bind(("eth0", 0))
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
wire.setblocking(False)
count = 0
with contextlib.suppress(BlockingIOError):
    while frame := wire.recv(1 << 16):
        count += frame[23] == socket.IPPROTO_UDP and b"{WORD}" in frame
print(count)
"""
#: Sends a handshake to this host's WireGuard, and waits for the answer.
SHAKE_HANDS = """
import socket, sys
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.settimeout(5)
sock.sendto(bytes.fromhex(sys.argv[1]), ("127.0.0.1", 7948))
assert sock.recv(200)[0] == 2
"""


def key_of(host: Host) -> TunnelKey:
    keys = read_record(host.state_dir / KEYS_FILE, TunnelKeys)
    assert keys is not None
    return keys.keys[0]


def initiation(sender: TunnelKey, receiver: TunnelKey, at: float) -> bytes:
    """The first message of a handshake, of a host whose clock says *at* (WireGuard paper, 5.4.2).

    The lab's hosts share the machine's clock, so none of them can have been ahead by itself.
    """

    def derive(chain: bytes, material: bytes) -> tuple[bytes, bytes]:
        secret = hmac.digest(chain, material, "blake2s")
        first = hmac.digest(secret, b"\1", "blake2s")
        return first, hmac.digest(secret, first + b"\2", "blake2s")

    static, theirs = (
        X25519PrivateKey.from_private_bytes(b64decode(sender.private)),
        b64decode(receiver.public),
    )
    ephemeral = X25519PrivateKey.generate()
    public = ephemeral.public_key().public_bytes_raw()
    chain = digest = blake2s(b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s").digest()
    for part in b"WireGuard v1 zx2c4 Jason@zx2c4.com", theirs, public:
        digest = blake2s(digest + part).digest()
    chain, _ = derive(chain, public)
    message = struct.pack("<II", 1, 1) + public
    timestamp = struct.pack(">QI", (1 << 62) + int(at), 0)
    for private, text in (ephemeral, b64decode(sender.public)), (static, timestamp):
        chain, key = derive(chain, private.exchange(X25519PublicKey.from_public_bytes(theirs)))
        sealed = ChaCha20Poly1305(key).encrypt(bytes(12), text, digest)
        message, digest = message + sealed, blake2s(digest + sealed).digest()
    mac = blake2s(message, key=blake2s(b"mac1----" + theirs).digest(), digest_size=16)
    return message + mac.digest() + bytes(16)


async def is_readable(host: Host, *command: str) -> bool:
    """Whether WORD is on the cable of *host* when *command* succeeds there."""
    done = await eventually(partial(host.run, sys.executable, "-c", CAPTURE, *command))
    return int(done.stdout) > 0


async def test_networks_follow_the_swarms_setting_and_survive_a_clock_that_went_back() -> None:
    async with swarm(1, 2, init=()) as s:
        manager, client, server = s.hosts
        await manager.run("swarmlet", "network", "create", "back")
        await manager.run("swarmlet", "network", "create", "-o", "encrypted=false", "plain")
        networks = "--network", "back", "--network", "plain", *WAITS_FOR_NODE
        await s.create("db", *networks, "--constraint", "node.hostname==h3", "-p", "8080:80")
        await s.create("app", *networks, "--constraint", "node.hostname==h2")

        def fetch(name: str) -> tuple[str, ...]:
            wget = f"timeout 2 wget -qO- http://{name}/?{WORD}"
            return "sh", "-c", f"swarmlet exec $(swarmlet ps -q | head -1) {wget}"

        published = "curl", "-sfm2", f"http://{client.address}:8080/?{WORD}"

        async def readable() -> list[bool]:
            commands = fetch("db.back"), published, fetch("db.plain")
            return [await is_readable(client, *command) for command in commands]

        assert await readable() == [False, False, True]
        shown = json.loads((await manager.run("docker", "network", "inspect", "back")).stdout)
        assert "encrypted" in shown[0]["Options"]
        await manager.run("swarmlet", "update", "--encrypt-networks=false")
        await eventually(readable, until=all)
        await manager.run("swarmlet", "update", "--encrypt-networks")
        await eventually(readable, until=lambda found: found == [False, False, True])

        # The client's host boots with a clock that is a day behind, and there is no manager.
        await manager.kill()
        await client.kill()
        before = initiation(key_of(client), key_of(server), time.time() + 86400)
        await server.run(sys.executable, "-c", SHAKE_HANDS, before.hex())
        await client.boot()
        await client.start_daemon()
        await eventually(partial(client.run, *fetch("db.back")), within=REVIEW[0] / 2)


async def test_init_join_and_doctor_say_what_a_host_lacks_for_encryption() -> None:
    async with Lab(2) as lab:
        s, (first, second) = Swarm(lab), lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        said = await first.run("swarmlet", "init")
        assert "UDP ports 7948 and 7949" in said.stdout
        assert not said.stderr
        hold = "import os, signal, socket; s = socket.socket(type=socket.SOCK_DGRAM); "
        hold += "s.bind(('', 7949)); os.fork() or (os.closerange(0, 3), signal.pause())"
        await second.run(sys.executable, "-c", hold)
        join = "--token", await s.token("worker"), str(first.address)
        for command in ("join", *join), ("doctor",):
            said = await second.run("swarmlet", *command, check=False)
            assert "UDP port 7949 is in use" in said.stdout + said.stderr
