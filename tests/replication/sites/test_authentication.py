"""Sites prove to each other that they have the shared secret."""

import asyncio
from http import HTTPStatus

import pytest

from ropewalk.errors import Rejected
from ropewalk.replication.sites.authentication import PROOF, is_proven, new_nonce, proof_of
from ropewalk.replication.sites.handlers import ASK
from ropewalk.replication.sites.protocol import Asked, packed
from ropewalk.replication.sites.service import open_line
from tests.replication.sites.notes import open_site
from tests.support import patient_httpx as httpx


def test_a_proof_is_for_one_body_and_one_path() -> None:
    proof = proof_of("secret", "/changes/ask", new_nonce(), b"body")
    assert is_proven("secret", "/changes/ask", proof, b"body")
    assert not is_proven("secret", "/changes/ask", proof, b"other")
    assert not is_proven("secret", "/changes/send", proof, b"body")
    assert not is_proven("other", "/changes/ask", proof, b"body")
    assert not is_proven("secret", "/changes/ask", "", b"body")


def test_only_who_has_the_secret_exchanges_changes() -> None:
    async def main() -> None:
        async with (
            open_site("north", secret="ours") as north,
            open_site("south", secret="ours", peers=[north.url]) as south,
            httpx.AsyncClient() as http,
        ):
            token = (await north.put("drink", "tea")).json()["token"]
            assert (await south.get("/state/drink", token=token)).json()["value"] == "tea"
            asked = packed(Asked("thief", "thief~1", {}))
            for proof in ("", proof_of("theirs", ASK, new_nonce(), asked)):
                refused = await http.post(f"{north.url}{ASK}", content=asked, headers={PROOF: proof})
                assert refused.status_code == HTTPStatus.FORBIDDEN

    asyncio.run(main())


def test_an_answer_without_a_proof_is_not_taken() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_line(north.url, secret="ours") as line:
            with pytest.raises(Rejected, match="shared secret"):
                await line.ask(ASK, packed(Asked("south", "south~1", {})), wait_s=0.0)

    asyncio.run(main())
