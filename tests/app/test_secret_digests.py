"""Which checksums of a secret the log has, and that work is still recognized without them.

stored/sealed-digests.zlib has the logs of `clinic` on 2027-01-01, after `start_waiting_run`.
stored/id-key.zlib has those of `bank` on that day, after `issue` for another card.
stored/sealed-receipts.zlib has those of a `lab` that is down, after `examine` and `record` from an outbox.
"""

import asyncio
import hashlib
from base64 import b64encode
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Annotated

import msgspec
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError, Encoded, Migration
from ropewalk.app.database.rows.serialization.data_keys import current_key
from ropewalk.coordination.workflows.state import State, What
from ropewalk.core import codec
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.callables.test_stored_results import serving
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.node.effects.journals import operate, settle, view
from tests.app.test_secret_copies import BOTH, DAY, NEW, OLD, SECRET, dead_letters, has_plain, new_process  # noqa: F401
from tests.support.waiting import until

Secret = Annotated[str, Encoded(OLD.encrypt, OLD.decrypt)]


@dataclass
class Visit:
    diagnosis: Secret
    note: str = ""


def clinic(suffix=""):
    app, got, digests, attempts = App("clinic"), [], [], []

    @app.job(reuse="same")
    def take(text: Secret) -> None:
        got.append(text)

    @app.job
    def file(visit: Visit) -> None:
        got.append(visit.diagnosis)

    @app.job
    def mail(text: str) -> None:
        digests.append(this_step()._input_digest())
        got.append(text)

    @app.command
    def record(text: str) -> None:
        got.append(text)

    @app.command(internal=True)
    def remind(text: str) -> None:
        got.append(text)

    @app.job
    async def report(text: Secret) -> None:
        await record.using(key=this_step().key).call(text)
        attempts.append(text)
        if len(attempts) == 1:
            raise ConnectionError

    def measure(visit: object) -> int:
        got.append(getattr(visit, "diagnosis", visit))
        return 1

    def pad(text: str) -> None:
        got.extend(text.split())

    def fetch() -> Secret:
        # As a constant, it would be in the checksum of the code.
        return "".join(reversed("eniargim"))

    def load() -> Visit:
        return Visit(fetch())

    @app.workflow
    async def pass_on(flow: Flow, text: str) -> None:
        await flow.do(mail, text)

    @app.workflow(reuse="same")
    async def treat(flow: Flow, text: Secret, place: str = "") -> None:
        match place:
            case "plain step":
                await flow.do(measure, text + suffix)
            case "step without a result":
                await flow.do(pad, text + suffix)
            case "step with an empty field":
                await flow.do(measure, Visit(text))
            case "job step":
                await flow.do(mail, text)
            case "declared job step":
                await flow.do(take, text)
            case "command step":
                await flow.do(record, text)
            case "internal step":
                await flow.do(remind, text)
            case "child":
                await flow.do(pass_on, text)
            case "undo":
                await flow.do(len, text, undo=mail)
                raise Refuse("not_covered", "No.")
            case "continuation":
                flow.continue_as_new(text)
            case "parallel step with a key":
                await asyncio.gather(flow.do(pad, "", key="a"), flow.do(pad, text, key="b"))
            case "parallel step":
                await asyncio.gather(flow.do(pad, ""), flow.do(pad, text))
        await flow.sleep(DAY)
        if not place:
            got.append(text)

    @app.workflow(reuse="same")
    async def admit(flow: Flow, visit: Visit) -> None:
        await flow.do(mail, visit.diagnosis)

    @app.workflow
    async def look_up(flow: Flow, is_field: bool) -> None:
        await flow.do(mail, (await flow.do(load)).diagnosis if is_field else await flow.do(fetch))

    @app.workflow(reuse="same", queued=["next"])
    async def listen(flow: Flow, name: str = "news", is_field: bool = False) -> None:
        answer = await flow.wait(name, type=Visit if is_field else Secret, timeout_s=60)
        await flow.do(measure, answer)
        await flow.sleep(DAY)

    @app.command
    def send(place: str, text: Secret) -> None:
        match place:
            case "enqueued job":
                mail.enqueue(text)
            case "enqueued command":
                remind.using(after=DAY).enqueue(text)
            case "enqueued declared job":
                take.enqueue(text)
            case "enqueued job with a field":
                file.enqueue(Visit(text))
            case "enqueued run":
                pass_on.enqueue(text)
            case "enqueued declared run":
                treat.enqueue(text)
            case "enqueued run with a field":
                admit.enqueue(Visit(text))
            case "enqueued keyed command":
                remind.using(key="k").enqueue(text)
            case "enqueued keyed job":
                take.using(key="k").enqueue(text)
            case "enqueued keyed run":
                treat.using(key="k").enqueue(text)
            case "command's signal":
                listen.answer(listen.enqueue(), "news", text)

    return SimpleNamespace(**locals())


STEPS = [
    *("plain step", "step with an empty field", "job step", "declared job step", "command step", "internal step"),
    *("child", "undo", "continuation", "parallel step with a key"),
]
ENQUEUED = [
    *("enqueued job", "enqueued declared job", "enqueued job with a field", "enqueued command"),
    *("enqueued keyed command", "enqueued run", "enqueued declared run", "enqueued run with a field"),
]
HIDDEN = {
    "job": lambda c: c.take.start_sync(SECRET),
    "job's call": lambda c: c.report.start_sync(SECRET),
    "run": lambda c: c.treat.start_sync(SECRET),
    "keyed run": lambda c: c.treat.using(key="k").start_sync(SECRET),
    "run with a field": lambda c: c.admit.using(key="k").start_sync(Visit(SECRET)),
    "step's result": lambda c: c.look_up.start_sync(False),
    "step's result with a field": lambda c: c.look_up.start_sync(True),
    "signal": lambda c: c.listen.start_sync().answer_sync("news", SECRET),
    "queued signal": lambda c: c.listen.start_sync("next").answer_sync("next", SECRET),
    "signal with a field": lambda c: c.listen.start_sync("news", True).answer_sync("news", Visit(SECRET)),
    **{place: lambda c, place=place: c.treat.start_sync(SECRET, place) for place in STEPS},
    **{place: lambda c, place=place: c.send.using(key="k").call_sync(place, SECRET) for place in ENQUEUED},
    "job from an outbox": lambda c: c.take.enqueue_in(None, SECRET),
    "job with a field from an outbox": lambda c: c.file.enqueue_in(None, Visit(SECRET)),
    "run from an outbox": lambda c: c.treat.enqueue_in(None, SECRET),
    "run with a field from an outbox": lambda c: c.admit.enqueue_in(None, Visit(SECRET)),
}
EXPOSED = {
    "keyed job": lambda c: c.take.using(key="k").start_sync(SECRET),
    "parallel step": lambda c: c.treat.start_sync(SECRET, "parallel step"),
    **{
        place: lambda c, place=place: c.send.using(key="k").call_sync(place, SECRET)
        for place in ("enqueued keyed job", "enqueued keyed run", "command's signal")
    },
}
"""The places that docs/limitations.md names."""


@pytest.fixture
def confirms_guess(monkeypatch):
    """Follow the secret through each checksum, and each checksum of one. Tell whether stored bytes have any."""
    derived = {SECRET.encode()}

    class Traced:
        def __init__(self, data=b""):
            self.data = bytes(data)

        def update(self, piece):
            self.data += piece

        def digest(self):
            digest = hashlib.sha256(self.data).digest()
            if any(each in self.data for each in derived):
                # Some are cut to seven bytes.
                derived.update((digest[:7], digest[:7].hex().encode(), b64encode(digest[:6])))
            return digest

    monkeypatch.setattr(codec, "hashlib", SimpleNamespace(sha256=Traced))
    return lambda stored: any(each in msgspec.msgpack.encode(stored) for each in derived)


@pytest.fixture(autouse=True)
def outbox_without_a_database(monkeypatch):
    monkeypatch.setattr("ropewalk.app.callables.calls.functions.run_in_test", lambda _, deliver: deliver())


@pytest.mark.parametrize("place", [*HIDDEN, *EXPOSED])
def test_the_log_has_a_checksum_of_a_secret_only_where_the_manual_says_so(place, confirms_guess, new_process):  # noqa: F811
    c = clinic()
    with c.app.test() as test:
        (HIDDEN | EXPOSED)[place](c)
        new_process()
        test.restart()
        test.advance(3 * DAY)
        assert (c.got, has_plain(test), dead_letters(test)) == ([SECRET], False, 0)
        assert confirms_guess(test._logs) == (place not in HIDDEN)


@pytest.mark.parametrize(("hint", "make"), [(Secret, str), (Visit, Visit)], ids=["parameter", "field"])
def test_a_keyed_command_from_an_outbox_is_recognized_by_sealed_checksums(hint, make, confirms_guess):
    app, got = App("clinic"), []

    @app.command
    def take(value: hint) -> None:
        got.append(value)

    with app.test() as test:
        for _ in range(2):
            take.using(key="k").enqueue_in(None, make(SECRET))
        assert (got, confirms_guess(test._logs)) == ([make(SECRET)], False)
        with pytest.raises(Refuse, match="other arguments"):
            take.using(key="k").enqueue_in(None, make("gout"))


def bank(encoded=None, migrations=()):
    app, keys = App("bank", migrations=migrations), []
    hint = str if encoded is False else Annotated[str, encoded or Encoded(OLD.encrypt, OLD.decrypt)]
    card = dataclass(type("Card", (), {"__annotations__": {"id": str, "pin": hint}}))
    cards = app.table(card)

    @app.job
    def send_pin(pin: str) -> None:
        keys.append(this_step().key)

    @app.command(internal=True)
    def resend(pin: str) -> None:
        send_pin.enqueue(pin)

    @app.workflow
    async def deliver(flow: Flow, pin: str) -> None:
        await flow.do(send_pin, pin)

    @app.command
    def issue(id: str, pin: str) -> None:
        cards.put(card(id, pin))
        for each in send_pin, send_pin, resend, deliver:
            each.enqueue(pin)

    @app.command
    def issue_twice(id: str, other: str, pin: str) -> None:
        issue(id, pin)
        issue(other, "gout")

    return SimpleNamespace(**locals())


def issued_keys(b, test):
    """Return the idempotency keys of the jobs of some requests, of which most span partitions."""
    b.keys.clear()
    for name in "abcd":
        b.issue_twice.using(key=name).call_sync(name, name.upper(), SECRET)
    test.advance(seconds=1)
    return sorted(b.keys)


@pytest.mark.parametrize("partitions", [1, 2])
def test_enqueued_work_keeps_its_keys_after_a_restore_a_new_key_and_a_split(partitions, new_process, confirms_guess):  # noqa: F811
    with (b := bank()).app.test(partitions=partitions) as test:
        b.issue.call_sync("first", "0000")
        backup = deepcopy(test._logs)
        before = issued_keys(b, test)
        assert (len(set(before)), confirms_guess(test._logs)) == (4 * 2 * 4, False)
        test._logs, rotation = backup, [Migration(1, "Card", convert=lambda: {})]
        # A process may seal with a key of its own, which its partitions then store too.
        for encoded in Encoded(BOTH.encrypt, BOTH.decrypt), Encoded(NEW.encrypt, NEW.decrypt):
            new_process()
            current_key((b := bank(encoded, rotation)).app.code.encoding_classes)
            test.restart(b.app)
            test.advance(minutes=1)
        test.split(partitions=4)
        assert issued_keys(b, test) == before


def test_ids_stay_those_of_release_0_11_without_encodings():
    with (b := bank(False)).app.test(now=datetime(2027, 1, 1, tzinfo=UTC)):
        b.issue.using(key="k").call_sync("ada", SECRET)
    assert sorted(b.keys) == [
        "send_pin:4c0d0ab90c551aed296698e5b6b32d7f",
        "send_pin:62e80907bac86337bd841976d498c48f",
        "send_pin:92efe8c5cc535efeec047f7efad9bd4f",
        "workflow/deliver:0faabe5f0ee25250e55cf35a20f65ef4/4409859265978962/step/send_pin",
    ]


def test_a_stored_key_for_ids_gives_the_same_ids():
    with (b := bank()).app.test(now=datetime(2027, 1, 1, 1, tzinfo=UTC)) as test:
        load_sample(test, "id-key.zlib")
        b.issue.using(key="k").call_sync("ada", SECRET)
    assert sorted(b.keys) == [
        "send_pin:39241c6e43d85f8affac94636426de0c",
        "send_pin:5ebb50d983598e3c656a7683e4a28152",
        "send_pin:795d07cb5718f4b4f16b331e0dbb59eb",
        "workflow/deliver:c6c4b9de9d6e56c417468597e79333a3/55948347971563094/step/send_pin",
    ]


def test_a_redelivered_call_repeats_no_work_that_has_secrets(monkeypatch):
    """Each delivery has the same seed, and another ciphertext."""
    monkeypatch.setattr("ropewalk.app.database.transactions.seeds.without_time", lambda _: b"seed")
    monkeypatch.setattr("ropewalk.app.callables.jobs.has_new_ids", lambda _: False)
    with (c := clinic()).app.test() as test:
        for place in ["enqueued job", "enqueued declared job", "enqueued run", "enqueued declared run"] * 2:
            c.send.call_sync(place, SECRET)
        test.advance(2 * DAY)
        assert (c.got, dead_letters(test)) == ([SECRET] * 4, 0)


def start_waiting_run(c):
    return c.treat.using(key="k").start_sync(SECRET, "plain step")


@contextmanager
def plain_digests(are_plain):
    """Store the digests of starts and answers as release 0.11.0 did."""
    with pytest.MonkeyPatch.context() as patch:
        if are_plain:
            patch.setattr("ropewalk.app.callables.workflows.without_digest", lambda data: data)
        yield


@pytest.mark.parametrize("was_plain", [False, True])
def test_repeats_are_recognized_across_an_upgrade(was_plain, confirms_guess, new_process):  # noqa: F811
    def send(text):
        yield lambda: c.treat.using(key="k").start_sync(text)
        yield lambda: c.admit.using(key="k").start_sync(Visit(text))
        yield lambda: c.listen.using(key="a").start_sync().answer_sync("news", text)
        yield lambda: c.listen.using(key="b").start_sync("news", True).answer_sync("news", Visit(text))

    c = clinic()
    with c.app.test() as test:
        for are_plain in was_plain, False:
            new_process()
            test.restart()
            with plain_digests(are_plain):
                for each in send(SECRET):
                    each()
        assert confirms_guess(test._logs) == was_plain
        for each in send("gout"):
            with pytest.raises(Refuse, match=r"other|already answered"):
                each()
        test.advance(DAY)
        assert (c.got, view(test, "treat:k").summary.state) == ([SECRET] * 4, State.COMPLETED)


@pytest.mark.parametrize(("text", "letters"), [(SECRET, 0), ("gout", 1)])
def test_a_command_may_repeat_a_start_that_has_no_digest(text, letters):
    c = clinic()
    with c.app.test() as test:
        c.treat.using(key="k").start_sync(SECRET)
        c.send.call_sync("enqueued keyed run", text)
        test.advance(2 * DAY)
        assert (c.got, dead_letters(test)) == ([SECRET], letters)


def test_once_in_gets_the_same_digest_of_a_runs_input_in_both_forms():
    c = clinic()
    with c.app.test():
        for are_plain, text in (True, SECRET), (False, SECRET), (False, "gout"):
            with plain_digests(are_plain):
                c.treat.start_sync(text, "job step")
        assert c.digests[0] == c.digests[1] != c.digests[2]


def test_a_step_with_another_secret_is_noticed_until_it_is_accepted(confirms_guess):
    with (old := clinic()).app.test() as test:
        start_waiting_run(old)
        test.restart(clinic("!").app)
        settle(test, days=1)
        assert "other arguments" in view(test, "treat:k").summary.stuck
        operate(test, "treat:k", What.RETRIED, accepts=True)
        assert (view(test, "treat:k").summary.state, confirms_guess(test._logs)) == (State.COMPLETED, False)


def test_the_note_about_a_reworded_step_is_the_same_for_any_secret():
    def note_for(text):
        with (old := clinic()).app.test() as test:
            old.treat.using(key="k").start_sync(text, "step without a result")
            test.restart(clinic("!").app)
            test.advance(DAY)
            [note] = [each for each in view(test, "treat:k").journal if "goes on as recorded" in each.why]
            return note.value

    assert note_for(SECRET) == note_for("gout")


def test_a_worker_of_the_last_release_leaves_a_run_with_sealed_digests_alone(monkeypatch):
    with (c := clinic()).app.test() as test:
        start_waiting_run(c)
        with monkeypatch.context() as earlier:
            earlier.setattr("ropewalk.app.node.background.inline_worker.ACTIVATION_FORM", 15)
            test.advance(DAY, seconds=1)
            assert view(test, "treat:k").summary.state is not State.COMPLETED
        test.advance(hours=1)
        assert view(test, "treat:k").summary.state is State.COMPLETED


@pytest.mark.parametrize(("suffix", "state"), [("", State.COMPLETED), ("!", State.STUCK)])
def test_a_stored_sealed_digest_is_compared(suffix, state):
    with (c := clinic(suffix)).app.test(now=datetime(2027, 1, 1, 1, tzinfo=UTC)) as test:
        load_sample(test, "sealed-digests.zlib")
        start_waiting_run(c)
        settle(test, days=1)
        assert (view(test, "treat:k").summary.state, c.got) == (state, [])


def test_an_operators_answer_is_sealed_and_may_be_repeated(confirms_guess):
    """The console and the CLI use this route's function."""
    c, sent = clinic(), [("a", SECRET), ("a", SECRET), ("b", SECRET), ("a", "gout"), ("c", "gout")]

    async def main():
        async with serving(c.app, MemoryEngine()) as http:
            await c.listen.using(key="k").start()
            statuses = []
            for key, value in sent:
                body, headers = {"name": "news", "value": value}, {"Idempotency-Key": key}
                response = await http.post("/workflows/listen:k/answer", json=body, headers=headers)
                statuses.append(response.status_code)
            await until(lambda: c.got)
            return statuses, (await http.get("/workflows/listen:k")).text

    statuses, shown = asyncio.run(main())
    assert (statuses, c.got) == ([200, 200, 200, 422, 409], [SECRET])
    assert ("answered" in shown, confirms_guess(shown)) == (True, False)


@pytest.mark.parametrize("hint", [Secret, Visit, list[Visit]], ids=["annotation", "field", "nested"])
def test_a_wait_for_a_secret_is_refused_if_its_senders_would_not_seal_it(hint):
    app = App("clinic")

    @app.workflow
    async def listen(flow: Flow) -> None:
        await flow.wait("unsealed news", type=hint, timeout_s=60)

    with app.test(), pytest.raises(AppUsageError, match="would be stored in plain text"):
        listen.start_sync()


@pytest.mark.parametrize("way", ["command", "run", "/workflow-runs/listen/answer", "/workflows/listen:k/answer"])
def test_an_answer_as_json_is_sealed_if_only_a_table_has_an_encoding(way, tmp_path):
    app, value = App("clinic"), {"diagnosis": SECRET}
    app.table(Visit, key="note")

    @app.workflow(reuse="never")
    async def listen(flow: Flow) -> bool:
        return await flow.wait("news", type=Visit, timeout_s=60) == Visit(SECRET)

    @app.command
    def tell() -> None:
        listen.answer("k", "news", value)

    async def main():
        async with serving(app, f"sqlite:{tmp_path}") as http:
            run = await listen.using(key="k").start()
            if way == "command":
                await tell.call()
            elif way == "run":
                await run.answer("news", value)
            else:
                body = {"name": "news", "value": value} | ({} if run.id in way else {"id": run.id})
                (await http.post(way, json=body)).raise_for_status()
            return await run.result(), b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())

    has_arrived, stored = asyncio.run(main())
    assert (has_arrived, b"listen:k" in stored, SECRET.encode() in stored) == (True, True, False)


def test_a_sealed_signal_may_be_resent_after_its_run_has_continued():
    app, got = App("clinic"), []

    @app.workflow(reuse="same", queued=["news"])
    async def listen(flow: Flow, last: Secret = "") -> None:
        got.append(last)
        flow.continue_as_new(await flow.wait("news", type=Secret, timeout_s=600))

    async def main():
        async with serving(app, MemoryEngine()) as http:
            await listen.using(key="k").start()
            statuses = []
            for key, value in ("a", SECRET), ("b", "gout"), ("a", SECRET), ("a", "flu"):
                body, headers = {"name": "news", "value": value}, {"Idempotency-Key": key}
                response = await http.post("/workflows/listen:k/answer", json=body, headers=headers)
                statuses.append(response.status_code)
                await until(lambda value=value: value in got or value == "flu")
            return statuses

    assert asyncio.run(main()) == [200, 200, 200, 422]


def lab(box=OLD, *, is_down=False):
    app, got = App("lab"), []
    secret = Annotated[str, Encoded(box.encrypt, box.decrypt)]

    @app.command
    def record(text: secret) -> None:
        got.append("recorded")

    @app.job
    async def report(text: secret) -> None:
        await record.using(key=this_step().key).call(text)
        if is_down:
            raise ConnectionError
        got.append(this_step()._input_digest().hex())

    @app.workflow(reuse="same")
    async def examine(flow: Flow, text: secret) -> None:
        await flow.do(report, text)

    def shred(text: str) -> None:
        got.append(text)

    @app.workflow(reuse="same")
    async def clean_up(flow: Flow, text: secret) -> None:
        await flow.sleep(DAY)
        await flow.do(shred, text)
        await flow.sleep(DAY)

    return SimpleNamespace(**locals())


def test_a_run_outlives_the_users_key_that_only_a_digest_needs(new_process):  # noqa: F811
    with (old := lab()).app.test() as test:
        old.clean_up.using(key="k").start_sync(SECRET)
        # Like a separate worker, it now seals with a key that no partition stores.
        new_process()
        test.advance(DAY, seconds=1)
        for box in BOTH, NEW:
            new_process()
            test.restart((new := lab(box)).app)
        settle(test, days=1)
        assert (view(test, "clean_up:k").summary.state, old.got, new.got) == (State.COMPLETED, [SECRET], [])


def test_a_worker_of_the_last_release_leaves_a_job_with_sealed_digests_alone(monkeypatch):
    with (down := lab(is_down=True)).app.test() as test:
        down.report.start_sync(SECRET)
        with monkeypatch.context() as earlier:
            earlier.setattr("ropewalk.app.node.background.inline_worker.ACTIVATION_FORM", 15)
            test.restart((up := lab()).app)
            test.advance(minutes=1)
            assert up.got == []
        test.advance(hours=1)
        assert len(up.got) == 1


def test_a_stored_sealed_receipt_context_and_outbox_checksum_are_read():
    with (up := lab()).app.test(now=datetime(2027, 1, 1, 1, tzinfo=UTC)) as test:
        load_sample(test, "sealed-receipts.zlib")
        up.record.using(key="k").enqueue_in(None, SECRET)
        with pytest.raises(Refuse, match="other arguments"):
            up.record.using(key="k").enqueue_in(None, "gout")
        test.advance(hours=1)
        up.examine.using(key="control").start_sync(SECRET)
        [stored, _, control] = up.got
        assert (stored, view(test, "examine:k").summary.state) == (control, State.COMPLETED)
