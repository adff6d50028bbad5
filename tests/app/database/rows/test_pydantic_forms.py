"""A form of Pydantic's schemas that Ropewalk doesn't know is refused, so that no rule is skipped."""

from typing import Annotated, get_args

import pytest
from pydantic import BaseModel, create_model
from pydantic_core import core_schema

from ropewalk import App
from ropewalk.app import AppUsageError
from ropewalk.app.database.rows.models.pydantic_forms import check_form, reads_other_fields


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("path", "key", "named"),
    [
        ([], "checks", "model.checks"),
        (["schema"], "checks", "model-fields.checks"),
        (["schema", "fields", "id"], "checks", "model-field.checks"),
        (["schema", "fields", "id", "schema"], "type", "novel"),
    ],
)
def test_an_unknown_form_is_named_when_the_table_is_defined(path, key, named, is_nested):
    inner = create_model("Inner", id=int)
    outer = create_model("Outer", id=int, inner=Annotated[inner, "note"])
    node = inner.__pydantic_core_schema__
    for each in path:
        node = node[each]
    node[key] = "novel"
    with pytest.raises(AppUsageError, match=f"describes Inner with `{named}`"):
        App("future").table(outer if is_nested else inner)


def test_the_installed_release_has_only_known_forms():
    fields = core_schema.ModelField, core_schema.DataclassField, core_schema.TypedDictField
    forms = [each for each in vars(core_schema).values() if getattr(each, "__name__", "").endswith("Schema")]
    kinds = {*get_args(core_schema.CoreSchemaType), *get_args(core_schema.CoreSchemaFieldType)}
    left = kinds - {"invalid", "computed-field"}
    for form in *fields, *(each for each in forms if "Ser" not in each.__name__):
        options = getattr(form, "__annotations__", {})
        for kind in [each for each in left if f"['{each}']" in str(options.get("type"))]:
            check_form({**options, "type": kind}, BaseModel)
            left.remove(kind)
    assert left <= {"named-tuple-field"}


def test_a_wrapper_counts_as_reading_other_fields_unless_it_ignores_them():
    wrappers = [lambda value, _: value, lambda value, info: max(value, info), lambda *given: given]
    for each in wrappers:
        each.__module__ = "pydantic._internal._novel"
    assert [reads_other_fields({"type": "with-info", "function": each}) for each in wrappers] == [False, True, True]
