"""The notification that has only a record's id, in the R4 form of HL7's Subscriptions Backport guide.

It has no `event-number`: a site counts no notifications, and an endpoint would take an equal number for a repeat.

Checked by: tests/systems/clinical/subscriptions/test_notifications.py
"""

from uuid import NAMESPACE_URL, uuid5

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.machine.versions import ResourceVersion, instant


def id_only_notification(base: str, subscription: str, key: str, version: ResourceVersion) -> Resource:
    """Return the Bundle that tells the endpoint of a `subscription` of a new version of the record at `key`."""
    own_url, url, time = f"{base}/{subscription}", f"{base}/{key}", instant(version.time_ms)
    event = [{"name": "timestamp", "valueInstant": time}, {"name": "focus", "valueReference": {"reference": url}}]
    parameters = [
        {"name": "subscription", "valueReference": {"reference": own_url}},
        {"name": "status", "valueCode": "active"},
        {"name": "type", "valueCode": "event-notification"},
        {"name": "notification-event", "part": event},
    ]
    status = {
        "fullUrl": uuid5(NAMESPACE_URL, f"{own_url} {url} {version.id}").urn,
        "resource": {"resourceType": "Parameters", "parameter": parameters},
        "request": {"method": "GET", "url": f"{own_url}/$status"},
        "response": {"status": "200"},
    }
    focus = {"fullUrl": url, "request": {"method": "PUT", "url": key}, "response": {"status": "200"}}
    return {"resourceType": "Bundle", "type": "history", "timestamp": time, "entry": [status, focus]}
