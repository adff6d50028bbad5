"""`$validate` says why a write would be refused, and what the server doesn't do is refused by name."""

import asyncio
from http import HTTPStatus

from tests.systems.clinical.sites import consent, open_site, patient

SUBSCRIPTION = {
    "resourceType": "Subscription",
    "id": "1",
    "status": "requested",
    "reason": "new results",
    "criteria": "Observation?patient=1",
    "channel": {"type": "websocket"},
}


def test_validate_names_the_problems_and_stores_nothing() -> None:
    async def main() -> None:
        wrapped = {"resourceType": "Parameters", "parameter": [{"name": "resource", "resource": patient(gender="x")}]}
        async with open_site() as site:
            for path, body, expected in (
                ("Patient/$validate", patient(), ("information", None)),
                ("Patient/$validate", wrapped, ("error", ["Patient.gender"])),
                ("Patient/2/$validate?mode=update", patient(), ("error", ["Patient.id"])),
                ("Patient/$validate", patient(meta={"profile": ["urn:x"]}), ("warning", ["Patient.meta.profile"])),
                (
                    "Consent/$validate",
                    consent(denies="Group/1"),
                    ("error", ["Consent.provision.provision[0].actor[0].reference"]),
                ),
            ):
                [issue] = (await site.ask("POST", f"/fhir/{path}", body)).json()["issue"]
                assert (issue["severity"], issue.get("expression")) == expected
            assert await site.keys("Patient") == []
            assert "urn:x" in await site.refused(
                HTTPStatus.BAD_REQUEST, "POST", "Patient/$validate?profile=urn:x", patient()
            )

    asyncio.run(main())


def test_subscriptions_and_unknown_operations_are_refused_by_name() -> None:
    async def main() -> None:
        async with open_site() as site:
            status = HTTPStatus.UNPROCESSABLE_ENTITY
            assert "not supported" in await site.refused(status, "POST", "Subscription", SUBSCRIPTION)
            await site.put(SUBSCRIPTION | {"status": "off"})
            await site.refused(status, "PATCH", "Subscription/1", {"status": "active"})
            for path in ("$convert", "Patient/$merge", "Patient/1/$meta", "Encounter/1/$everything"):
                for method in ("GET", "POST"):
                    text = await site.refused(HTTPStatus.NOT_FOUND, method, path)
                    assert f"{path.rpartition('/')[2]} is not supported" in text

    asyncio.run(main())
