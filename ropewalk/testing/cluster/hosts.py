"""Virtual hosts for one run on this machine, each with its own network and a disk that can be filled.

    clients ──── bridge ──┬── host 0    10.213.0.1
    10.213.0.100          ├── host 1    10.213.0.2
                          └── host 2    10.213.0.3

A host is a Linux network namespace, and a disk is an in-memory file system. None has a name, so the kernel removes
them when their last process ends, however it ends: no run can leave any behind.

Latency can be added between hosts (`ropewalk.testing.cluster.latency_links`).

A link can be cut in one direction. The sender is given an unused hardware address for the receiver, so its packets
leave and never arrive, as in a lossy network.

Promise:    only the process that calls `begin_apart`'s function, and its children, see the network and the disks.
Not given:  outside connectivity: services that call other hosts can't reach them.
Checked by: tests/testing/cluster/test_hosts.py
"""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ropewalk.errors import NotAccepted, Rejected
from ropewalk.testing.cluster import latency_links

CLIENTS: Final = -1
"""The host number that stands for the clients' network, where the creating process runs."""

_CLONE_NEWNS: Final = 0x0002_0000
_CLONE_NEWUSER: Final = 0x1000_0000
_CLONE_NEWNET: Final = 0x4000_0000
_MS_REMOUNT: Final = 0x20
_MS_REC: Final = 0x4000
_MS_PRIVATE: Final = 0x4_0000
_MNT_DETACH: Final = 2
_PR_SET_PDEATHSIG: Final = 1

_SUBNET: Final = "10.213.0"
_CLIENTS_ADDRESS: Final = f"{_SUBNET}.100"
_BRIDGE: Final = "ropewalk"
_PORT: Final = "eth0"
_NOBODY: Final = "02:00:00:00:ff:ff"
"""An unused MAC address. Packets sent to it are dropped."""

_APART_MS_MAX: Final = 1_000
"""The longest round-trip time between hosts. Beyond it, nodes consider each other lost."""

_ROOM_BYTES: Final = 65_536
"""The space left on a full disk, so that a write in progress may still fit."""


def begin_apart() -> Callable[[], None]:
    """Return a `preexec_fn` that gives a new process its own network and mount namespaces.

    Without root, the process becomes root in a new user namespace; the function raises OSError if the system forbids
    that. The process gets SIGTERM if the thread that started it ends.
    """
    # Loaded here: between fork and exec nothing may take a lock.
    libc, user, group = _libc(), os.geteuid(), os.getegid()

    def begin() -> None:
        flags = _CLONE_NEWNET | _CLONE_NEWNS
        if libc.unshare(flags) != 0:
            _check(libc.unshare(flags | _CLONE_NEWUSER))
            _write("/proc/self/setgroups", "deny")
            _write("/proc/self/uid_map", f"0 {user} 1")
            _write("/proc/self/gid_map", f"0 {group} 1")
        _check(libc.mount(None, b"/", None, _MS_REC | _MS_PRIVATE, None))
        _check(libc.prctl(_PR_SET_PDEATHSIG, signal.SIGTERM))

    return begin


class Hosts:
    """Virtual hosts, numbered from 0. The creating process must have been isolated by `begin_apart`.

    With `apart_ms` there are three hosts, with these round-trip times: 0 to 1, 0 to 2, and 1 to 2. The clients are at
    the hub between them. Raises NotAccepted if the system does not support such networks.
    """

    def __init__(self, count: int, *, apart_ms: Sequence[float] = ()) -> None:
        self.addresses = [f"{_SUBNET}.{number + 1}" for number in range(count)]
        self._libc = _libc()
        self._home = _open_network()
        self._networks = [self._new_network() for _ in self.addresses]
        delays_ms = shares_of(apart_ms) if apart_ms else ()
        self._cables = _lay(delays_ms) if delays_ms else None
        own = [
            "link set lo up",
            f"link add {_BRIDGE} address {_hardware(CLIENTS)} type bridge",
            f"addr add {_CLIENTS_ADDRESS}/24 dev {_BRIDGE}",
            f"link set {_BRIDGE} up",
        ]
        for number, network in enumerate(self._networks):
            there = f"address {_hardware(number)} netns /proc/{os.getpid()}/fd/{network}"
            if self._cables:
                own += [f"link set port{number} {there}"]
            else:
                own += [f"link add host{number} type veth peer name port{number} {there}"]
            own += [f"link set host{number} master {_BRIDGE} up"]
        self._configure(CLIENTS, own)
        for number, address in enumerate(self.addresses):
            up = ["link set lo up", f"link set port{number} name {_PORT}", f"addr add {address}/24 dev {_PORT}"]
            self._configure(number, [*up, f"link set {_PORT} up"])
        self.join_all()

    def entering(self, number: int) -> Callable[[], None]:
        """Return a `preexec_fn` that moves a new process to this host.

        The process is killed if the thread that started it ends, even while it is stopped.
        """
        libc, network = self._libc, self._network_of(number)

        def enter() -> None:
            _check(libc.setns(network, _CLONE_NEWNET))
            _check(libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL))

        return enter

    @contextmanager
    def visiting(self, number: int) -> Iterator[None]:
        """Move this thread to a host during the block. Sockets and processes that it creates stay there."""
        _check(self._libc.setns(self._network_of(number), _CLONE_NEWNET))
        try:
            yield
        finally:
            _check(self._libc.setns(self._home, _CLONE_NEWNET))

    def cut(self, senders: Iterable[int], receivers: Iterable[int]) -> None:
        """Drop all packets from `senders` to `receivers`. The other direction is unaffected."""
        receivers = [*receivers]
        for sender in senders:
            self._send(sender, {receiver: _NOBODY for receiver in receivers if receiver != sender})

    def join_all(self) -> None:
        """Restore all cut links."""
        for sender in self._places:
            self._send(sender, {receiver: _hardware(receiver) for receiver in self._places if receiver != sender})

    def close(self) -> None:
        """Release the hosts. Each is removed when its last process ends."""
        if self._cables is not None and self._cables.stdin is not None:
            self._cables.stdin.close()
            self._cables.wait()
        for descriptor in (self._home, *self._networks):
            os.close(descriptor)

    @property
    def _places(self) -> list[int]:
        return [CLIENTS, *range(len(self.addresses))]

    def _send(self, sender: int, hardware: dict[int, str]) -> None:
        """Set a host's neighbour table entry for each receiver to the given hardware address."""
        interface = _BRIDGE if sender == CLIENTS else _PORT
        lines = [
            f"neigh replace {self.address_of(receiver)} lladdr {address} dev {interface} nud permanent"
            for receiver, address in hardware.items()
        ]
        self._configure(sender, lines)

    def _network_of(self, number: int) -> int:
        return self._home if number == CLIENTS else self._networks[number]

    def address_of(self, number: int) -> str:
        """Return the address of a host, or of the clients."""
        return _CLIENTS_ADDRESS if number == CLIENTS else self.addresses[number]

    def _new_network(self) -> int:
        """Create a network namespace and return its descriptor. It lasts while that is open or in use."""
        _check(self._libc.unshare(_CLONE_NEWNET))
        try:
            return _open_network()
        finally:
            _check(self._libc.setns(self._home, _CLONE_NEWNET))

    def _configure(self, number: int, lines: Iterable[str]) -> None:
        """Run commands of ip(8) on a host. Raises NotAccepted if one fails."""
        with self.visiting(number):
            done = subprocess.run(
                ["ip", "-batch", "-"], input="\n".join(lines), capture_output=True, text=True, check=False
            )
        if done.returncode:
            raise NotAccepted(f"The network of a host can't be set up: {done.stderr.strip()}")


class Disk:
    """An in-memory file system (tmpfs), mounted on an empty folder."""

    def __init__(self, folder: Path, *, size_bytes: int) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._size_bytes = size_bytes
        self._libc = _libc()
        self._mount(size_bytes, flags=0)

    def fill(self) -> None:
        """Shrink the disk so that it is full."""
        while True:
            found = os.statvfs(self._folder)
            used_bytes = (found.f_blocks - found.f_bfree) * found.f_frsize
            # Somebody may write meanwhile: then it can't become so small.
            with suppress(OSError):
                self._mount(used_bytes + _ROOM_BYTES, flags=_MS_REMOUNT)
                return

    def free(self) -> None:
        """Restore the disk's size."""
        self._mount(self._size_bytes, flags=_MS_REMOUNT)

    def close(self) -> None:
        """Unmount the disk, as soon as none of its files is open."""
        _check(self._libc.umount2(os.fsencode(self._folder), _MNT_DETACH))

    def _mount(self, size_bytes: int, *, flags: int) -> None:
        options = f"size={size_bytes}".encode()
        _check(self._libc.mount(b"ropewalk", os.fsencode(self._folder), b"tmpfs", flags, options))


def shares_of(apart_ms: Sequence[float]) -> Sequence[float]:
    """Convert three round-trip times to each host's one-way delay to the clients.

    Raises Rejected if the times violate the triangle inequality or exceed a second.
    """
    match apart_ms:
        case [first, second, third] if max(apart_ms) <= _APART_MS_MAX:
            twice = first + second - third, first + third - second, second + third - first
            if min(twice) >= 0:
                return [each / 4 for each in twice]
    told = ",".join(f"{each:g}" for each in apart_ms)
    raise Rejected(
        f"Three regions can't be {told} ms apart. Give the round trips between the first and second, the first and "
        "third, and the second and third. None may be longer than a second, or than the other two together."
    )


def _lay(delays_ms: Sequence[float]) -> subprocess.Popen[str]:
    """Start the process that simulates a delayed link for each host, and return it.

    It links `port0` to `host0`, and so on, until its input is closed. Raises NotAccepted if the system has no tap
    devices.
    """
    words = [f"{delay_ms}:port{number}:host{number}" for number, delay_ms in enumerate(delays_ms)]
    process = subprocess.Popen(
        [sys.executable, "-P", latency_links.__file__, *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        # Ctrl-C is for this process, which goes on until it has judged what was seen.
        start_new_session=True,
    )
    if process.stdout is None or process.stdout.readline().strip() != latency_links.READY:
        _, told = process.communicate()
        raise NotAccepted(f"The network can't be slowed down: {told.strip()}")
    return process


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    """Raise OSError if a system call failed."""
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _write(path: str, text: str) -> None:
    descriptor = os.open(path, os.O_WRONLY)
    try:
        os.write(descriptor, text.encode())
    finally:
        os.close(descriptor)


def _open_network() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _hardware(number: int) -> str:
    """Return the MAC address of a host, or of the clients' bridge."""
    return f"02:00:00:00:00:{number % 256:02x}"
