"""An app's commands and queries over HTTP."""

import asyncio

import msgspec
import pytest
from pydantic import AliasChoices, BaseModel, Field

from ropewalk import Refuse
from ropewalk.http.application import Edge, document_of
from tests.app.bank import KINDS, bank, row_type
from tests.support import patient_httpx as httpx


def test_commands_queries_and_refusals_answer_as_for_a_service():
    async def main():
        async with bank().app.open("memory:") as node:
            client = httpx.AsyncClient(transport=httpx.ASGITransport(Edge(node)), base_url="http://localhost")
            key = {"Idempotency-Key": '"first"'}
            first = await client.post("/commands/register", json={"id": "ada", "balance": "1.50"}, headers=key)
            again = await client.post("/commands/register", json={"balance": "1.50", "id": "ada"}, headers=key)
            found = await client.post("/queries/account", json={"id": "ada"})
            ada = {"id": "ada", "email": "ada@example.org", "balance": "1.50"}
            assert [first.json()["reply"], again.json()["reply"], found.json()["answer"]] == [ada] * 3
            for path, body, status, code in [
                ("/commands/register", {"id": "ada"}, 409, "exists"),
                ("/commands/register", {"id": 7}, 422, "invalid_argument"),
                ("/commands/register", {"id": "ben", "balance": "NaN"}, 422, "invalid_argument"),
                ("/commands/register?balance=5", {"id": "ben"}, 422, "invalid_argument"),
                ("/queries/ranking?limit=1", {}, 422, "invalid_argument"),
                ("/commands/register?id=ada&utm_source=mail", {"id": "ada"}, 409, "exists"),
                ("/queries/account", {"id": "ben"}, 404, "not_found"),
                ("/commands/credit", {"id": "ada", "amount": "1"}, 404, "not_found"),
                ("/commands/crash", {"id": "ada"}, 500, "internal_error"),
            ]:
                response = await client.post(path, json=body)
                assert (response.status_code, response.json()["type"]) == (status, f"urn:ropewalk:problem:{code}")
            await client.aclose()

    asyncio.run(main())


@pytest.mark.parametrize("kind", KINDS)
def test_the_document_has_the_schemas_of_arguments_and_results(kind):
    b = bank(kind)
    other = row_type(kind, "Account", iban=str)

    @b.app.query
    def foreign(like: other | None = None) -> other: ...

    document = document_of(b.app.service())

    def schema(part):
        return part["content"]["application/json"]["schema"]

    def result_fields(path, member):
        result = schema(document["paths"][path]["post"]["responses"]["200"])["properties"][member]
        name = result.get("$ref", "").rpartition("/")[2]
        return list(document["components"]["schemas"].get(name, result)["properties"])

    request = schema(document["paths"]["/commands/register"]["post"]["requestBody"])
    assert (request["required"], request["properties"]["balance"]["default"]) == (["id"], "10")
    assert result_fields("/commands/register", "reply") == ["id", "email", "balance"]
    assert result_fields("/queries/foreign", "answer") == ["iban"]
    assert "'null'" not in str(document)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("given", "is_refused"),
    [
        *(({name: 5}, True) for name in ("ammount", "AMOUNT", "amuont")),
        *((given, False) for given in ({"amount": 5, "ammount": 6}, {"comment": "new"}, {})),
    ],
)
def test_a_misspelt_field_is_refused_if_the_real_one_would_get_its_default(kind, given, is_refused):
    app, refund_type = bank(kind).app, row_type(kind, "Refund", order=int, amount=(int, 100))

    @app.command
    def refund(refunds: dict[str, list[refund_type | None]]) -> None: ...

    body = msgspec.json.encode({"refunds": {"ammount": [None, {"order": 1, **given}]}})
    if is_refused:
        with pytest.raises(Refuse, match="Did you mean `amount`"):
            refund.call_from(body)
    else:
        assert refund.call_from(body).name == "refund"


def test_an_ignored_field_that_is_too_deep_to_decode_is_refused():
    class Refund(msgspec.Struct):
        amount: int = 100

    @bank().app.command
    def refund(refund: Refund) -> None: ...

    with pytest.raises(Refuse, match="invalid_argument"):
        refund.call_from(b'{"refund":{"note":' + b"[" * 100_000 + b"]" * 100_000 + b"}}")


@pytest.mark.parametrize("forbids", [True, False])
@pytest.mark.parametrize("base", [BaseModel, msgspec.Struct])
def test_a_class_that_forbids_unknown_fields_refuses_with_a_suggestion(base, forbids):
    options = {"extra": "forbid"} if base is BaseModel else {"forbid_unknown_fields": True}

    class Refund(base, **options if forbids else {}):
        order: int
        amount: int = 100

    @bank().app.command
    def refund(refund: Refund) -> None: ...

    with pytest.raises(Refuse, match="invalid_argument") as refused:
        refund.call_from(b'{"refund": {"ammount": 5, "order": %b}}' % (b"1" if forbids else b"[]"))
    assert ("Did you mean `amount`" in refused.value.detail) == forbids


def test_a_similar_field_that_a_model_reads_is_not_logged(caplog):
    class Refund(BaseModel, extra="allow"):
        amount: int = 100
        unit_price: int = Field(0, validation_alias=AliasChoices("unit_price", "unitPrice"))

    @bank().app.query
    def refund(refund: Refund) -> None: ...

    assert refund.call_from(b'{"refund": {"amounts": [1], "unitPrice": 2}}').name == "refund"
    assert not caplog.text
