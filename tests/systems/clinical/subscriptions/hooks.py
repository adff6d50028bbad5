"""Subscriptions to write, and waits for their effects."""

from tests.events.webhooks.receiver import Receiver
from tests.support.waiting import until
from tests.systems.clinical.sites import Json, Site

SECRET = "Bearer ward-secret"
WHO = {"Ropewalk_Who": "Practitioner/17"}


def subscription(url: str, id_: str = "s", criteria: str = "Observation?code=8867-4", **channel: object) -> Json:
    usual = {"type": "rest-hook", "payload": "application/fhir+json", "header": [f"Authorization: {SECRET}"]}
    return {
        "resourceType": "Subscription",
        "id": id_,
        "status": "requested",
        "reason": "results",
        "criteria": criteria,
        "channel": {name: value for name, value in (usual | {"endpoint": url} | channel).items() if value},
    }


def backported(name: str, **value: object) -> Json:
    """Return an element with an extension of HL7's Subscriptions Backport guide."""
    url = f"http://hl7.org/fhir/uv/subscriptions-backport/StructureDefinition/backport-{name}"
    return {"extension": [{"url": url, **value}]}


async def ids_until(receiver: Receiver, last: str) -> list[str]:
    """Wait for a record, and return all so far, each once. They come in order, so no earlier one is still due."""
    await until(lambda: any(each.event["id"] == last for each in receiver.got))
    return [*dict.fromkeys(each.event["id"] for each in receiver.got)]


async def with_status(site: Site, status: str, **headers: str) -> Json:
    async def reached() -> Json | None:
        stored = await site.get("Subscription/s", **headers)
        return stored if stored["status"] == status else None

    return await until(reached, every_s=0.05)
