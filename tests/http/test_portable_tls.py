"""The client of `app.connect` takes part in the TLS exchanges that a proxy begins after the handshake."""

import asyncio
import socket
import ssl
from contextlib import closing

from ropewalk.net.happy_eyeballs import connect, resolve
from ropewalk.net.http_client.connection import HttpConnection
from ropewalk.net.security.certificates import Authority


def test_a_server_gets_the_certificate_that_it_asks_for_after_the_request(tmp_path):
    authority = Authority.create()
    identity = tmp_path / "tls.pem"
    identity.write_bytes(authority.issue("shop", hosts=["127.0.0.1"]))
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in server, client:
        context.load_cert_chain(identity)
        context.load_verify_locations(cadata=authority.certificate_pem.decode())
        context.verify_mode = ssl.CERT_REQUIRED
        context.post_handshake_auth = True

    def serve(listener):
        with server.wrap_socket(listener.accept()[0], server_side=True) as peer:
            peer.settimeout(60)
            peer.recv(100)
            peer.verify_client_post_handshake()
            peer.do_handshake()
            # The response waits for the client's reply, as in a renegotiation, which `ssl` can't begin.
            with socket.fromfd(peer.fileno(), peer.family, peer.type) as raw:
                raw.settimeout(60)
                raw.recv(1, socket.MSG_PEEK)
            peer.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
            peer.recv(100)
            return peer.getpeercert()["subject"]

    async def ask(port):
        connected = await connect(await resolve("127.0.0.1", port))
        with closing(
            await HttpConnection.open(connected, tls=client, tls_name="127.0.0.1", is_portable=True)
        ) as connection:
            response = await connection.ask(b"GET / HTTP/1.1\r\n\r\n")
            await connection.ask(b"GET / HTTP/1.1\r\n\r\n")
            return response.status

    async def main():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            return await asyncio.gather(asyncio.to_thread(serve, listener), ask(listener.getsockname()[1]))

    subject, status = asyncio.run(main())
    assert (("commonName", "shop"),) in subject
    assert status == 204
