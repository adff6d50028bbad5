"""The public routes that describe a site: its FHIR CapabilityStatement, and its SMART configuration.

Checked by: tests/systems/clinical/test_routes.py, test_access.py
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from http import HTTPStatus
from importlib.metadata import version
from typing import Any, Final

from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.http import Problem, json_response
from ropewalk.runtime import JSON, Node, Operation, ServiceHandle
from ropewalk.systems.clinical.fhir.capability import guarded_security, statement
from ropewalk.systems.clinical.fhir.codec import read, write
from ropewalk.systems.clinical.site.outcomes import FHIR, fhir_response, outcome_response, refused
from ropewalk.systems.clinical.site.requests import base_of, check_accepts

_CHANGED: Final = "2027-01-03"
"""The date on which this server's capabilities last changed."""

_OPERATIONS: Final = {
    "Patient": {
        "everything": "http://hl7.org/fhir/OperationDefinition/Patient-everything",
        "match": "http://hl7.org/fhir/OperationDefinition/Patient-match",
    },
    "DocumentReference": {"docref": "http://hl7.org/fhir/us/core/OperationDefinition/docref"},
}

_FROM_PROVIDER: Final = (
    "issuer", "jwks_uri", "authorization_endpoint", "token_endpoint", "grant_types_supported",
    "token_endpoint_auth_methods_supported", "token_endpoint_auth_signing_alg_values_supported",
    "registration_endpoint", "scopes_supported", "response_types_supported", "introspection_endpoint",
    "revocation_endpoint", "code_challenge_methods_supported",
)  # fmt: skip
_ENFORCED: Final = ("permission-patient", "permission-user", "permission-v1", "permission-v2")
_CLIENTS: Final = {
    "none": "client-public",
    "client_secret_basic": "client-confidential-symmetric",
    "private_key_jwt": "client-confidential-asymmetric",
}
"""The SMART capability for each way in which a provider authenticates clients."""


def metadata_operation(*, cors: bool) -> Operation:
    """Return the `GET /fhir/metadata` operation. `cors` says whether other origins may call the site."""

    async def show(service: ServiceHandle, http: HttpRequest) -> Response:
        check_accepts(http)
        security = b""
        if isinstance(service, Node) and service.guard is not None:
            provider = None
            with suppress(Problem):
                provider = await service.guard.provider_metadata()
            security = write(guarded_security(provider))
        return fhir_response(_statement(base_of(http), security, cors=cors))

    return Operation(
        method="GET",
        path="/fhir/metadata",
        summary="Say what this server can do, as a CapabilityStatement",
        handler=show,
        answer={FHIR: object},
        group="records",
        errors=outcome_response,
        needs="public",
    )


@lru_cache
def _statement(base: str, security: bytes, *, cors: bool) -> bytes:
    guarded = read(security) if security else None
    return write(
        statement(
            url=base, version=version("ropewalk"), date=_CHANGED, operations=_OPERATIONS, cors=cors, security=guarded
        )
    )


async def _smart_configuration(service: ServiceHandle, _: HttpRequest) -> Response:
    guard = service.guard if isinstance(service, Node) else None
    provider = None if guard is None else await guard.provider_metadata()
    if provider is None:
        text = "This site has no authorization server. It needs --access, and [oidc] in access.toml."
        raise refused(HTTPStatus.NOT_FOUND, text)
    methods = _texts(provider, "token_endpoint_auth_methods_supported")
    # Only the provider knows whether it can launch an app, and with which context.
    capabilities = [
        *_texts(provider, "capabilities"),
        *(_CLIENTS[each] for each in methods if each in _CLIENTS),
        *_ENFORCED,
    ]
    known = {name: provider[name] for name in _FROM_PROVIDER if name in provider}
    return json_response({**known, "capabilities": [*dict.fromkeys(capabilities)]})


def _texts(document: Mapping[str, Any], name: str) -> list[str]:
    listed = document.get(name)
    return [each for each in listed if isinstance(each, str)] if isinstance(listed, list) else []


SMART_CONFIGURATION: Final = Operation(
    method="GET",
    path="/fhir/.well-known/smart-configuration",
    summary="Say where SMART apps get their tokens",
    handler=_smart_configuration,
    answer={JSON: object},
    group="records",
    errors=outcome_response,
    needs="public",
)


METADATA: Final = metadata_operation(cors=False)
