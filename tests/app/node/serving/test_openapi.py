"""The named types and refusals in an app's OpenAPI documents."""

import dataclasses
import enum
import json
import re
from decimal import Decimal
from typing import Annotated, Any, Literal

import pydantic
import pytest
from fastapi import FastAPI

from ropewalk import App, Page, Refuse
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.serving.routes import error_response, operations_of
from ropewalk.http.openapi import openapi


class Card(pydantic.BaseModel):
    kind: Literal["card"]
    digits: str


class Cash(pydantic.BaseModel):
    kind: Literal["cash"]


class Order(pydantic.BaseModel):
    total: Decimal
    payment: Annotated[Card | Cash, pydantic.Field(discriminator="kind")]
    note: str | None

    @pydantic.computed_field
    def is_free(self) -> bool:
        return not self.total


@dataclasses.dataclass
class Tree:
    children: list["Tree"]  # noqa: UP037


app = App("shop")


@app.command(refuses=enum.StrEnum("Why", ["SOLD_OUT", "CLOSED"]))
def place(order: Order, copies: int = 1) -> Order:
    if order.note:
        raise Refuse(order.note)
    return order


@app.query
def echo(tree: Tree) -> Tree:
    return tree


@app.query
def forest(size: int, refusal: str = "") -> list[Tree]:
    if refusal:
        raise Refuse(refusal, status=403)
    return [Tree([])] * size


Color = enum.Enum("Color", {"RED": "red", "GREEN": "green"})
Paint = pydantic.create_model("Paint", color=(Color, ...), price=(Decimal, ...))


@dataclasses.dataclass
class Item:
    color: Color
    extra: dict[str, Any] = dataclasses.field(default_factory=dict)
    count: int = 0


@dataclasses.dataclass
class Kit:
    @dataclasses.dataclass
    class Item:
        sku: str

    part: Item


@app.query
def paints(item: Item) -> Page[Paint]: ...


@app.query
def items() -> Page[Item]: ...


@app.query
def kit() -> tuple[Item, Kit]: ...


def program(**options):
    api = FastAPI(**options)
    api.include_router(app.router(place, echo, paints, items, kit))
    api.include_router(app.router(forest))
    return api


@pytest.fixture(params=["serve", "router"])
def document(request):
    return program().openapi() if request.param == "router" else openapi("shop", "1", operations_of(app.code))


def name_of(schema, document):
    name = schema["$ref"].rpartition("/")[2]
    target = document["components"]["schemas"][name]
    return name_of(target, document) if "$ref" in target else name


def types_of(path, document):
    operation = document["paths"][path]["post"]
    parts = [
        each["content"]["application/json"]["schema"]
        for each in (operation["requestBody"], operation["responses"]["200"])
    ]
    return {
        key: name_of(each, document) for part in parts for key, each in part["properties"].items() if "$ref" in each
    }


def dangling(document):
    return set(re.findall(r'"#/components/schemas/([^"]+)', json.dumps(document))) - set(
        document["components"]["schemas"]
    )


def test_types_have_the_names_of_their_classes(document):
    assert types_of("/commands/place", document) == {"order": "OrderInput", "reply": "Order"}
    assert types_of("/queries/echo", document) == {"tree": "Tree", "answer": "Tree"}
    assert name_of(document["components"]["schemas"]["Tree"]["properties"]["children"]["items"], document) == "Tree"
    assert not dangling(document)


def test_a_class_has_one_component_wherever_it_is_used(document):
    schemas = document["components"]["schemas"]
    names = {name for name in schemas if re.search("Item|Color|Page", name)}
    assert names == {"Color", "Item", "Item2", "ItemInput", "Page_Item_", "Page_Paint_"}
    assert list(schemas[name_of(schemas["Kit"]["properties"]["part"], document)]["properties"]) == ["sku"]


def test_a_field_with_a_default_is_optional_only_in_an_argument(document):
    schemas = document["components"]["schemas"]
    assert (schemas["ItemInput"]["required"], schemas["Item"]["required"]) == (["color"], ["color", "extra", "count"])
    assert "default" not in schemas["ItemInput"]["properties"]["count"]
    assert schemas["Item"]["properties"]["extra"]["additionalProperties"] is True
    assert schemas["Paint"]["properties"]["price"]["type"] == "string"


def test_the_codes_of_a_function_are_its_declared_ones_and_ropewalks(document):
    def code_of(path):
        [content] = document["paths"][path]["post"]["responses"]["default"]["content"].values()
        return content["schema"]["allOf"][1]["properties"]["code"]

    declared, built_in = code_of("/commands/place")["anyOf"]
    assert declared["enum"] == ["closed", "sold_out"]
    assert "exists" in document["components"]["schemas"][name_of(built_in, document)]["enum"]
    assert code_of("/queries/forest") == {"type": "string"}


def test_an_undeclared_refusal_reaches_the_caller_and_is_logged_once(caplog):
    with app.test():
        for code, warnings in ("closed", 0), ("not_found", 0), ("other", 1), ("other", 1):
            with pytest.raises(Refuse) as raised:
                place.call_sync(Order(total=1, payment=Cash(kind="cash"), note=code))
            assert json.loads(error_response(raised.value).body)["code"] == code
            assert caplog.text.count("Add it to `refuses=`") == warnings


@pytest.mark.parametrize("given", ["closed", ["sold out"], [409], 409])
def test_refuses_takes_only_codes(given):
    with pytest.raises(AppUsageError, match="list of codes"):
        App("a").query(refuses=given)(echo.function)


def test_a_url_argument_without_a_default_is_required(document):
    parameters = document["paths"]["/queries/forest"]["get"]["parameters"]
    assert [each["name"] for each in parameters if each.get("required")] == ["size"]


@pytest.mark.parametrize("separate", [True, False])
def test_a_programs_own_models_are_shared_if_equal_and_else_kept_apart(separate):
    api, other = program(separate_input_output_schemas=separate), pydantic.create_model("Tree", height=(int, ...))

    @api.post("/own")
    def own(card: Card, tree: other) -> Order: ...

    document = api.openapi()
    schemas = document["components"]["schemas"]
    assert [name for name in schemas if "Card" in name] == ["Card"]
    assert sorted(list(schemas[name]["properties"]) for name in schemas if "Tree" in name) == [
        ["children"],
        ["height"],
    ]
    assert list(schemas[types_of("/queries/echo", document)["tree"]]["properties"]) == ["children"]
    assert not dangling(document)
