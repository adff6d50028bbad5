"""The document of an API: what msgspec says of types, in the words of OpenAPI 3.0."""

import asyncio
from typing import Annotated, Any, Literal

import msgspec
import pytest

from ropewalk import Applied, Entry, Flow, Service, open_engine, open_node, with_workflows
from ropewalk.coordination.sagas.definition import Saga, Step, Task
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.coordination.uniqueness.service import with_unique
from ropewalk.core.pagination import Page
from ropewalk.errors import Rejected
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.http.application import Edge, document_of
from ropewalk.http.openapi import openapi
from ropewalk.runtime.service.operations import JSON, Operation
from ropewalk.testing.workloads.transactions import bank
from tests.http.test_edge import GREET


class Odd(msgspec.Struct):
    """One field of each kind that the two versions spell differently, and fields that are named like keywords."""

    absent: int | None
    bounded: Annotated[int, msgspec.Meta(gt=0, lt=10)]
    content: bytes
    pair: tuple[int, str]
    word: Literal["only"]
    const: int
    type: str
    prefixItems: int
    anything: object


def described(kind: object) -> dict[str, Any]:
    operation = msgspec.structs.replace(GREET, body={JSON: kind})
    document: Any = openapi("odd", "1", [operation])
    properties: dict[str, Any] = document["components"]["schemas"]["Odd"]["properties"]
    return properties


def test_what_openapi_3_0_spells_otherwise_is_rewritten() -> None:
    fields = described(Odd)
    assert fields["absent"] == {"anyOf": [{"type": "integer"}], "nullable": True}
    bounded = {"type": "integer", "minimum": 0, "exclusiveMinimum": True, "maximum": 10, "exclusiveMaximum": True}
    assert fields["bounded"] == bounded
    assert fields["content"] == {"type": "string", "format": "byte"}
    assert fields["pair"]["items"] == {"anyOf": [{"type": "integer"}, {"type": "string"}]}
    assert fields["word"] == {"enum": ["only"]}


def test_fields_that_are_named_like_keywords_stay_fields() -> None:
    fields = described(Odd)
    assert fields["const"] == fields["prefixItems"] == {"type": "integer"}
    assert fields["type"] == {"type": "string"}


def body_of(document: Any, path: str) -> Any:
    schema = document["paths"][path]["post"]["requestBody"]["content"][JSON]["schema"]
    return document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]


def test_a_service_with_all_features_describes_the_bodies_of_each() -> None:
    async def wait(flow: Flow, given: dict) -> None:  # type: ignore[type-arg]
        await flow.sleep(len(given))

    steps = [Step("job", do=lambda data, _: Task("job", data), done="done")]
    sagas = [Saga("a-b", input=dict, steps=steps), Saga("a_b", input=list, steps=steps)]
    document = document_of(with_webhooks(with_unique(with_workflows(with_sagas(bank(2), *sagas), wait))))
    assert body_of(document, "/sagas/{id}/answer")["required"] == ["step", "reply"]
    assert body_of(document, "/workflows/{id}/answer")["required"] == ["name", "value"]


def test_types_with_the_same_full_name_are_told_apart() -> None:
    first, second = (msgspec.defstruct("Same", [(field, int)]) for field in "ab")
    kinds = {"/a": first, "/b": second, "/page-a": Page[first], "/page-b": Page[second]}  # type: ignore[valid-type]
    posts = [msgspec.structs.replace(GREET, method="POST", path=path, body={JSON: kinds[path]}) for path in kinds]
    document: Any = openapi("same", "1", posts)
    for field in "ab":
        assert body_of(document, f"/{field}")["required"] == [field]
        row = body_of(document, f"/page-{field}")["properties"]["items"]["items"]["$ref"]
        assert document["components"]["schemas"][row.rpartition("/")[2]]["required"] == [field]


def test_a_type_that_can_not_be_described_is_named() -> None:
    with pytest.raises(Rejected, match=r"(?s)Can't describe odd: .*complex"):
        openapi("odd", "1", [msgspec.structs.replace(GREET, answer={JSON: complex})])


def test_commands_that_are_no_structs_are_refused_before_anything_is_served() -> None:
    def apply(_: object, entry: Entry[int]) -> Applied[int]:
        return Applied(entry.command)

    async def main() -> None:
        service = Service.keyed("numbers", commands=int, value=int, apply=apply)
        async with open_node(service, open_engine("memory:")) as node:
            Edge(node)

    with pytest.raises(Rejected, match=r"int.* is not a msgspec\.Struct"):
        asyncio.run(main())


def test_operations_are_told_apart_by_method_and_path() -> None:
    operations: list[Operation] = [msgspec.structs.replace(GREET, method=method) for method in ("GET", "PUT")]
    document: Any = openapi("greetings", "1", operations)
    ids = {method["operationId"] for method in document["paths"]["/greetings/{name}"].values()}
    assert ids == {"get_greetings_name_", "put_greetings_name_"}


def test_types_with_the_same_name_are_told_apart_by_a_short_one() -> None:
    packages = ("ropewalk.systems.shop.checkout.messages", "ropewalk.systems.shop.stock.messages", "mine")
    kinds = [msgspec.defstruct("Line", [(f"field{at}", int)], module=each) for at, each in enumerate(packages)]
    for chosen, names in ((kinds[:2], ["CheckoutLine", "StockLine"]), (kinds[1:], ["ShopLine", "MineLine"])):
        operation = msgspec.structs.replace(GREET, body=dict(zip((JSON, "text/csv"), chosen, strict=True)))
        document: Any = openapi("shop", "1", [operation])
        assert {*names} < {*document["components"]["schemas"]}
        content = document["paths"]["/greetings/{name}"]["get"]["requestBody"]["content"]
        told = [each["schema"]["$ref"].rpartition("/")[2] for each in content.values()]
        assert told == names
