"""Phones that report to an MQTT server: `python -m benchmarks.logistics.mqtt_client PORT COUNT FIRST`.

OwnTracks' messages with QoS 1 and the times from FIRST on, in seconds. It ends when the server has all of them.
"""

import socket
import struct
import sys
from typing import Final

_PHONES: Final = 5_000
_AT_ONCE: Final = 500
_CONNECT: Final = b"\x10\x11\x00\x04MQTT\x04\x02\x00\x00\x00\x05bench"
_MESSAGE: Final = (
    '{"_type":"location","acc":12,"alt":35,"batt":80,"conn":"m","lat":%.5f,"lon":%.5f,"t":"u","tid":"AB",'
    '"tst":%d,"vac":3,"vel":%d,"cog":%d}'
)


def main(port: int, count: int, first: int) -> None:
    """Publish so many messages."""
    with socket.create_connection(("127.0.0.1", port)) as server:
        server.sendall(_CONNECT)
        _read(server, 4)
        for start in range(0, count, _AT_ONCE):
            numbers = range(start, min(count, start + _AT_ONCE))
            server.sendall(b"".join([_packet(number, first) for number in numbers]))
            _read(server, 4 * len(numbers))


def _packet(number: int, first: int) -> bytes:
    """Return a PUBLISH of MQTT 3.1.1."""
    phone, second = number % _PHONES, number // _PHONES
    topic = f"owntracks/bench/{phone}".encode()
    place = 45 + phone % 100 / 10 + second / 1e4, 5 + phone / 500
    payload = (_MESSAGE % (*place, first + second, number % 120, number % 360)).encode()
    size = 4 + len(topic) + len(payload)
    length = bytes((size & 127 | 128, size >> 7)) if size > 127 else bytes((size,))
    return b"\x32" + length + struct.pack(">H", len(topic)) + topic + struct.pack(">H", number % 65_535 + 1) + payload


def _read(server: socket.socket, size: int) -> None:
    while size:
        # Mosquitto sends no more until TCP has confirmed its first acknowledgement. Linux waits 40 ms with that.
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        read = server.recv(size)
        if not read:
            raise ConnectionError("The MQTT server has closed the connection.")
        size -= len(read)


if __name__ == "__main__":
    main(*[int(each) for each in sys.argv[1:]])
