"""Apps that read and write a topic."""

from dataclasses import dataclass, field

from ropewalk import App
from ropewalk.events.kafka import with_kafka
from tests.support.waiting import until


@dataclass
class Journal:
    id: str
    numbers: list[int] = field(default_factory=list)


def reader_of(topic, *, journal="", **options):
    """Return an app that appends each message's number to one `journal`, or else to that of its key."""
    app = App("reader")
    journals = app.table(Journal)

    @app.subscribe(topic, **options)
    def append(key: str, number: int) -> None:
        (journals.get(journal or key) or journals.add(Journal(journal or key))).numbers.append(number)

    @app.query
    def read() -> dict[str, list[int]]:
        return {each.id: each.numbers for each in journals.all()}

    return app


def writer_to(topic, **options):
    """Return an app that publishes numbers. `account` selects the partition that does."""
    app = with_kafka(App("writer"), topic, **options)
    journals = app.table(Journal)

    @app.command(partition_by="account")
    def publish(account: str, subject: str, kind: str = "counted") -> None:
        journal = journals.get(subject) or journals.add(Journal(subject, [0]))
        app.publish(kind, subject, journal.numbers[0])
        journal.numbers[0] += 1

    return app


async def call(app, name, *arguments):
    return await app.code.functions[name].using(deadline_s=60).call(*arguments)


async def expect(app, journals):
    """Wait until a reader has as many numbers as `journals`, which must then be equal."""

    async def has_all():
        return sum(map(len, (await call(app, "read")).values())) >= sum(map(len, journals.values()))

    await until(has_all)
    assert await call(app, "read") == journals


async def problem_of(node):
    """Wait for an entry of /health about a subscriber, and return its text."""
    entries = await until(lambda: [each for each in node.cluster.attention.entries() if each.kind == "subscriber"])
    return str(entries)


def numbered(key, numbers):
    return [(key, str(each)) for each in numbers]
