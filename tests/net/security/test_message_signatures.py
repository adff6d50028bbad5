"""Signatures of requests, checked as a receiver would."""

import subprocess
import sys

import msgspec
import pytest
from cryptography.exceptions import InvalidSignature

from ropewalk.net.security.message_signatures import (
    MessageSignature,
    new_signing_key,
    public_jwk,
    signature_of,
    signatures_in,
)
from tests.net.security.signed_requests import verify_digest, verify_signature

BODY = b'{"hello": "world"}'
KEY = new_signing_key()
PUBLIC = [msgspec.to_builtins(public_jwk(KEY))]


def signed(url: str) -> dict[str, str]:
    headers = {"content-type": "application/json", "x-other": "1"}
    return {**headers, **signature_of(KEY, url, headers, BODY, covered=["content-type"])}


def test_the_receiver_of_these_tests_accepts_the_example_of_the_standard() -> None:
    # RFC 9421, B.1.3 and B.2.4.
    key = {
        "kid": "test-key-ecc-p256",
        "kty": "EC",
        "crv": "P-256",
        "x": "qIVYZVLCrPZHGHjP17CTW0_-D9Lfw0EkjqF7xB4FivA",
        "y": "Mc4nN9LTDOBhfoUeg8Ye9WedFRhnZXZJA12Qp0zZ6F0",
    }
    digest = "mEWXIS7MaLRuGgxOBdODa3xqM1XdEvxoYhvlCFJ41QJgJc4GTsPp29l5oGX69wWdXymyU0rjJuahq4l5aGgfLQ=="
    response = {
        "@status": "200",
        "content-type": "application/json",
        "content-digest": f"sha-512=:{digest}:",
        "content-length": "23",
        "signature-input": 'sig-b24=("@status" "content-type" "content-digest" "content-length")'
        ';created=1618884473;keyid="test-key-ecc-p256"',
        "signature": "sig-b24=:wNmSUAhwb5LxtOtOpNa6W5xj067m5hFrj0XQ4fvpaCLx0NKocgPquLgyahnzDnDA"
        "Uy5eCdlYUEkLIj+32oiasw==:",
    }
    assert len(verify_signature(response, [key])) == 4
    with pytest.raises(InvalidSignature):
        verify_signature({**response, "@status": "201"}, [key])


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("https://agent.example/events", {"@authority": "agent.example", "@path": "/events"}),
        ("https://Agent.example:443", {"@authority": "agent.example", "@path": "/"}),
        ("http://agent.example:443/", {"@authority": "agent.example:443", "@path": "/"}),
        ("http://[::1]:80/a%2Fb?c=%20", {"@authority": "[::1]", "@path": "/a%2Fb", "@query": "?c=%20"}),
    ],
)
def test_a_receiver_finds_the_request_signed_as_it_sees_it(url: str, target: dict[str, str]) -> None:
    seen = {**signed(url), "@method": "POST", **target}
    assert verify_signature(seen, PUBLIC) == ["@method", *target, "content-type", "content-digest"]
    verify_digest(seen, BODY)


@pytest.mark.parametrize("name", ["@method", "@authority", "@path", "content-type", "content-digest"])
def test_nothing_that_is_signed_can_be_changed(name: str) -> None:
    seen = {**signed("https://a.example/"), "@method": "POST", "@authority": "a.example", "@path": "/"}
    with pytest.raises(InvalidSignature):
        verify_signature({**seen, name: "other"}, PUBLIC)


def test_services_start_without_the_library() -> None:
    program = "import sys, ropewalk.systems.commerce.service; print('cryptography' in sys.modules)"
    told = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert told.stdout == "False\n"


@pytest.mark.parametrize(("digits", "count"), [(15, 1), (5_000, 0)])
def test_a_signature_whose_expiry_is_too_long_for_an_integer_is_ignored(digits: int, count: int) -> None:
    headers = {"signature-input": f'sig=("@method");keyid="a";expires={"9" * digits}', "signature": "sig=:AAAA:"}
    assert len(signatures_in(headers)) == count


def test_a_signature_is_read_among_others_whatever_its_parameters_contain() -> None:
    parameters = r';created=1;nonce="a, keyid=b";keyid="(\"c\")";alg="x";expires=7;new'
    headers = {
        "signature-input": f'one=("date";sf);keyid="a", two=("@method" "date"){parameters}, three=1;keyid="a"',
        "signature": "one=:AAAA:, two=:AAEC:, three=:AAAA:",
    }
    assert signatures_in(headers) == [MessageSignature('("c")', ("@method", "date"), parameters, b"\0\1\2", "x", 7)]
