"""A field that the user encodes is encoded wherever rows are stored, and a field that is only formatted is not."""

import codecs
import html
import zlib
from base64 import b64decode, b64encode, urlsafe_b64encode
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any
from uuid import UUID

import msgspec
import pytest
from cryptography.fernet import Fernet, MultiFernet
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from pydantic import (
    AfterValidator,
    Base64Str,
    BaseModel,
    BeforeValidator,
    Field,
    PlainSerializer,
    RootModel,
    create_model,
    field_serializer,
    model_serializer,
    model_validator,
)

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError, Encoded
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.serialization.encodings import EncodingError
from ropewalk.app.node.background import steps
from ropewalk.errors import Rejected

BOX, OTHER_BOX = (Fernet(urlsafe_b64encode(each.ljust(32))) for each in (b"test-only", b"test-only too"))
SIV = AESSIV(b"test-only".ljust(32))
SEALED = Encoded(BOX.encrypt, BOX.decrypt)


def encrypt(value):
    return "enc:" + BOX.encrypt(str(value).encode()).decode()


def decrypt(text):
    return BOX.decrypt(text[4:]).decode() if str(text).startswith("enc:") else text


def pair(hint, serialize, validate):
    return Annotated[hint, BeforeValidator(validate), PlainSerializer(serialize)]


def deterministic(hint):
    return pair(
        hint,
        lambda value: "siv:" + SIV.encrypt(str(value).encode(), None).hex(),
        lambda text: SIV.decrypt(bytes.fromhex(text[4:]), None).decode() if str(text)[:4] == "siv:" else text,
    )


def model(hint):
    return create_model("Row", id=int, x=hint, n=(int, 0))


ENCRYPTED = pair(str, encrypt, decrypt)


class ByHook(BaseModel):
    id: int
    x: str
    n: int = 0

    @field_serializer("x")
    def encrypted(self, x):
        return encrypt(x)

    @model_validator(mode="before")
    @classmethod
    def decrypted(cls, data):
        return data | {"x": decrypt(data["x"])}


class Envelope(BaseModel):
    text: str

    @model_serializer
    def encrypted(self):
        return encrypt(self.text)

    @model_validator(mode="before")
    @classmethod
    def decrypted(cls, data):
        return {"text": decrypt(data)} if isinstance(data, str) else data


@dataclass
class Note:
    text: Annotated[str, SEALED]


def clinic(row, **options):
    app, work = App("clinic"), []
    table = app.table(row, name="Row", history=timedelta(days=9), **options)
    by_n = table.index("n")

    @app.command
    def run() -> None:
        work.append(work.pop()())

    @app.query
    def look() -> None:
        work.append(table[1].x)

    def do(function):
        work.append(function)
        run.call_sync()
        return work.pop()

    def read():
        look.call_sync()
        return work.pop()

    return SimpleNamespace(app=app, row=row, table=table, by_n=by_n, do=do, read=read)


def stored(test):
    return b"".join(key + value for key, value in test._partitions[0].machine.store.items(b"", b"\xff"))


def logged(test):
    return msgspec.msgpack.encode(test._logs)


FIELDS = [("id", int), ("x", Annotated[str, SEALED]), ("n", int, 0)]


@pytest.mark.parametrize(
    ("row", "value"),
    [
        (make_dataclass("Row", FIELDS), "secret"),
        (msgspec.defstruct("Row", FIELDS, rename="upper"), "secret"),
        (model(Annotated[str, SEALED] | None), "secret"),
        (model(list[Annotated[str, SEALED]]), ["secret"]),
        (model(Annotated[Any, SEALED]), {"secret": Decimal("1.10")}),
        (model(list[Note | int]), [Note("secret"), 1]),
        (model(Any), Note("secret")),
        (model(ENCRYPTED), "secret"),
        (model(dict[str, ENCRYPTED] | None), {"a": "secret"}),
        (model(RootModel[ENCRYPTED]), RootModel[ENCRYPTED]("secret")),
        (model(deterministic(str)), "secret"),
        (make_dataclass("Row", [FIELDS[0], ("x", ENCRYPTED), FIELDS[2]]), "secret"),
        (ByHook, "secret"),
    ],
)
def test_no_record_has_an_encoded_value_and_a_read_writes_nothing(row, value):
    c = clinic(row, derived=[] if row is ByHook else None)
    with c.app.test() as test:
        c.do(lambda: c.table.add(row(id=1, x=value)))
        c.do(lambda: (setattr(c.table[1], "n", 1), list(c.by_n.find(1))))
        test.restart()
        assert c.read() == c.do(lambda: c.table[1].x) == value
        assert c.do(lambda: [each.row.x for each in c.table.history(1)]) == [value] * 2
        assert b"$ropewalk" in logged(test)
        assert b"secret" not in logged(test)


@pytest.mark.parametrize(
    ("hint", "value", "is_encoded"),
    [
        (deterministic(str), "a", True),
        (deterministic(Annotated[str, Field(pattern=r"^\d{3}$")]), "123", True),
        (deterministic(int), 7, True),
        (deterministic(date), date(2027, 1, 1), True),
        (pair(Decimal, encrypt, decrypt), Decimal("1.10"), True),
        (pair(str, *[lambda text: codecs.encode(text, "rot13")] * 2), "abc", True),
        (pair(int, lambda pin: pin ^ 0x5A5A5, lambda stored: stored ^ 0x5A5A5), 1234, True),
        (pair(int, lambda n: f"{n * 40_503 % 2**32:08x}"[::-1], lambda t: int(t[::-1], 16) // 40_503), 7, True),
        (pair(str, *[lambda ssn: f"{int(ssn[:9]) ^ 0x1A5A5A5:09}"] * 2), "123456789", True),
        (pair(int, lambda seconds: seconds * 1000, lambda ms: ms // 1000), 7, False),
        (pair(int, lambda kelvin: kelvin - 5000, lambda celsius: celsius + 5000), 7, False),
        (pair(int, lambda rgb: f"{rgb:06X}", lambda text: int(text, 16)), 7, False),
        (pair(int, lambda n: f"{n // 60}m{n % 60}s", lambda _: 67), 67, False),
        (pair(int, lambda day: f"{day % 100:02}-{day // 100:02}", lambda _: 1231), 1231, False),
        (pair(list[str], lambda tags: ",".join(tags), lambda text: text.split(",")), ["a", "b"], False),
        (pair(int, lambda cents: f"${cents / 100:.2f}", lambda text: round(float(text[1:]) * 100)), 150, False),
        (pair(str, lambda text: f"{text[:2]}:{text[2:4]}", lambda text: text.replace(":", "")), "1230", False),
        (pair(str, lambda code: {"DE": "Germany"}[code], lambda _: "DE"), "DE", False),
        (pair(str, lambda text: "*" * len(text), lambda text: text.strip()), "abc", False),
        (pair(str, lambda text: "ID-" + text.upper(), lambda text: text[3:].lower()), "abc", False),
        (
            pair(datetime, lambda at: f"{at:%c%z}", lambda text: datetime.strptime(text, "%c%z")),
            datetime(2027, 1, 1, tzinfo=UTC),
            False,
        ),
        (pair(UUID, lambda id: f"usr_{id.hex}", lambda text: text[4:]), UUID(int=7**45), False),
        (pair(bytes, lambda raw: b64encode(raw).decode(), lambda text: b64decode(text.encode())), b"0a1B" * 9, False),
        (Base64Str, "abc", False),
    ],
)
def test_a_pair_that_encrypts_is_stored_serialized_and_one_that_formats_is_not(hint, value, is_encoded):
    codec = RowCodec(row_type := model(hint), key=["id"])
    json = codec.dump_stored(row := row_type.model_construct(id=1, x=value))
    assert (json != codec.dump(row)) == is_encoded
    assert codec.load(json).x == codec.load(codec.dump(row)).x == value


@pytest.mark.parametrize(
    ("hint", "value", "field"),
    [
        (Annotated[ENCRYPTED, AfterValidator(lambda text: html.escape(text, quote=False))], "secret &", "x"),
        (Envelope, {"text": "secret"}, "text"),
        (Annotated[str, Encoded(BOX.encrypt, OTHER_BOX.decrypt)], "secret", "x"),
        (Annotated[str, Encoded(bytes.upper, bytes)], "secret", "x"),
        (Annotated[str, Encoded(bytes.hex, bytes.fromhex)], "secret", "x"),
    ],
)
def test_a_value_that_would_not_come_back_is_refused_by_its_field(hint, value, field):
    c = clinic(model(hint), derived=[])
    with c.app.test() as test:
        with pytest.raises(Refuse, match=f"`{field}` of"):
            c.do(lambda: c.table.add(c.row(id=1, x=value)))
        assert b"secret" not in logged(test)


@pytest.mark.parametrize("hint", [ENCRYPTED, Annotated[ENCRYPTED, SEALED]])
def test_waiting_work_and_results_keep_the_ciphertext_of_a_serializer(hint):
    c, seen = clinic(row := model(hint)), []

    @c.app.command
    def note(given: row) -> row:
        seen.append(given.x)
        return given

    @c.app.query
    def field() -> ENCRYPTED:
        return "secret"

    @c.app.query
    def load() -> row:
        return row(id=1, x="secret")

    @c.app.workflow
    async def later(flow: Flow, given: row) -> None:
        loaded = await flow.do(load)
        await flow.sleep(1)
        seen.extend([given.x, loaded.x])

    with c.app.test() as test:
        c.do(lambda: [each.enqueue(row(id=1, x="secret")) for each in (note, later)])
        test.advance(hours=1)
        assert [*seen, field.call_sync(), note.call_sync(row(id=1, x="secret")).x] == ["secret"] * 5
        assert b"secret" not in logged(test)


@pytest.mark.parametrize("first", [str, ENCRYPTED])
@pytest.mark.usefixtures("table_options")
def test_deploys_add_rotate_and_remove_an_encoding_in_rows_and_their_history(first):
    def rotate(row):
        return row | {"x": row["x"] + "!"}

    both, c = MultiFernet([OTHER_BOX, BOX]), clinic(model(first))
    with c.app.test() as test:

        def deploy(hint, **options):
            test.restart((new := clinic(model(hint), **options)).app)
            test.advance(minutes=1)
            return new.do(lambda: {each.row.x for each in new.table.history(1)}), b"secret" in stored(test)

        c.do(lambda: c.table.add(c.row(id=1, x="secret")))
        c.do(lambda: setattr(c.table[1], "n", 1))
        assert deploy(Annotated[first, SEALED]) == ({"secret"}, False)
        other = Annotated[str, Encoded(OTHER_BOX.encrypt, OTHER_BOX.decrypt)]
        for hint in (str, other):
            with pytest.raises(Rejected, match=r"`x` of Row|of Row: `x`"):
                deploy(hint)
        assert deploy(Annotated[str, Encoded(both.encrypt, both.decrypt)], upgrade=rotate) == ({"secret!"}, False)
        assert deploy(other, upgrade=rotate) == ({"secret!"}, False)
        assert deploy(Annotated[str, Encoded(None, OTHER_BOX.decrypt)], upgrade=rotate) == ({"secret!"}, True)


def test_code_without_the_decrypting_validator_does_not_start():
    c = clinic(model(ENCRYPTED))
    with c.app.test() as test:
        c.do(lambda: c.table.add(c.row(id=1, x="secret")))
        for hint in (str, Annotated[str, AfterValidator(lambda text: text.lower())]):
            with pytest.raises(Rejected, match="`x` of Row can't be decoded"):
                test.restart(clinic(model(hint)).app)


def test_no_key_or_index_may_expose_a_declared_field():
    keyed, indexed = clinic(row := model(Annotated[str, SEALED]), key="x"), clinic(row)
    indexed.table.unique("x")
    for c in (keyed, indexed):
        with pytest.raises(Rejected, match="encoded field `x`"), c.app.test():
            pass


@pytest.mark.parametrize("row", [model(ENCRYPTED), model(pair(int, encrypt, decrypt)), ByHook])
def test_no_index_may_expose_a_field_that_a_serializer_encrypts(row):
    indexed = clinic(row, derived=[])
    indexed.table.index("x")
    with pytest.raises(Rejected, match="encoded field `x`"), indexed.app.test():
        pass


def test_a_field_that_a_serializer_writes_in_hexadecimal_may_be_indexed():
    indexed = clinic(model(pair(str, lambda text: text.encode().hex(), lambda text: bytes.fromhex(text).decode())))
    indexed.table.index("x")
    with indexed.app.test():
        pass


@pytest.mark.parametrize("hint", [Annotated[str, Encoded], Annotated[str, SEALED, Encoded(bytes, bytes)]])
def test_a_declaration_that_cannot_hold_is_refused(hint):
    with pytest.raises(AppUsageError, match="Encoded"):
        clinic(model(hint))


def test_the_stored_samples_are_read():
    packed = RowCodec(model(Annotated[str, Encoded(zlib.compress, zlib.decompress)]), key=["id"])
    assert packed.load(b'{"id":1,"x":{"$ropewalk":"encoded","$value":"eJxTSlQCAAFNAKY="}} ').x == "a"
    turned = RowCodec(model(pair(str, *[lambda text: codecs.encode(text, "rot13")] * 2)), key=["id"])
    assert turned.load(b'{"id":1,"x":{"$ropewalk":"serialized","$value":"n"}} ').x == "a"


def test_a_ciphertext_of_release_0_3_0_is_never_read_as_the_value():
    with pytest.raises(EncodingError, match="`x` of Row"):
        RowCodec(model(ENCRYPTED), key=["id"]).load(b'{"id":1,"x":"enc:%s"}' % OTHER_BOX.encrypt(b"secret"))


def test_steps_with_encrypted_arguments_are_replayed_and_take_effect_once(monkeypatch):
    c, seen, call = clinic(row := model(ENCRYPTED)), [], steps._call

    async def repeated_as_after_a_crash(app, use, function, sent, is_migrated, lease):
        first = function._call_of((), function.arguments.decode(sent.arguments), is_enqueued=True)
        await call(app, use, function, first, is_migrated, lease)
        return await call(app, use, function, sent, is_migrated, lease)

    def note(given: row) -> None:
        seen.append(given.x)

    async def plain(given: row) -> None:
        note(given)

    functions = plain, c.app.command(note), c.app.job(name="queued", reuse="same")(note)

    @c.app.workflow(reuse="same")
    async def treat(flow: Flow) -> None:
        for each in functions:
            await flow.do(each, row(id=1, x="secret"))
        await flow.sleep(7_200)

    monkeypatch.setattr(steps, "_call", repeated_as_after_a_crash)
    with c.app.test() as test:
        run = treat.start_sync()
        test.advance(hours=1)
        test.restart()
        run.result_sync()
        assert seen == ["secret"] * 3
        assert b"secret" not in logged(test)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    ("kind", "hint"),
    [("command", ENCRYPTED), ("job", ENCRYPTED), ("workflow", ENCRYPTED), ("command", Annotated[str, SEALED])],
)
def test_a_retry_with_an_encrypted_argument_gets_the_first_reply(hint, kind, partitions):
    c, seen = clinic(row := model(hint)), []

    def note(given: row) -> int:
        seen.append(given.x)
        return len(seen)

    async def treat(flow: Flow, given: row) -> int:
        return note(given)

    options = {} if kind == "command" else {"reuse": "same"}
    call = getattr(c.app, kind)(**options)(treat if kind == "workflow" else note).using(key="once").call_sync
    with c.app.test(partitions=partitions) as test:
        assert [call(row(id=1, x="secret")) for _ in range(2)] == [1, 1]
        with pytest.raises(Refuse, match="key_reused"):
            call(row(id=1, x="other"))
        assert seen == ["secret"]
        assert b"secret" not in logged(test)


@pytest.mark.parametrize("shape", ["bare", "model", "dataclass"])
def test_a_ciphertext_does_not_choose_the_partition_of_a_call(shape):
    app, seen = App("visits"), []
    classes = {"model": create_model("Visit", x=ENCRYPTED), "dataclass": make_dataclass("Visit", [("x", ENCRYPTED)])}
    hint = classes.get(shape, ENCRYPTED)

    @app.command
    def note(given: hint) -> None:
        seen.append(given)
        later.using(after=timedelta(1)).enqueue()

    @app.command
    def later() -> None:
        pass

    with app.test(partitions=4) as test:
        for _ in range(5):
            note.using(key="once").call_sync("secret" if shape == "bare" else hint(x="secret"))
        assert len(seen) == 1
        assert not any(each in logged(test) for each in (b"secret", b"secret".hex().encode()))
