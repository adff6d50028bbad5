"""The reference page on FHIR: what is checked, how records are searched, and which US requirements are met.

Checked by: tests/manual/test_docs.py
"""

from collections.abc import Iterable
from typing import Final

from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.index_entries import Parameter, parameters_of
from tools.reference.markdown import table

_CHECKED: Final = """# FHIR R4

What `ropewalk up clinical` accepts as FHIR R4 (4.0.1) in JSON, and how it searches. `GET /fhir/metadata` tells
programs the same, as a CapabilityStatement.

## What is checked

Each resource that is sent is checked against HL7's definitions: its elements, how often they appear, their types and
formats, codes that FHIR itself defines, ids, and the HTML of narrative. The answer to an invalid one is an
OperationOutcome that names each wrong element, as in `Patient.name[0].given[1]`, or line and column of broken JSON.

Not checked: profiles, invariants, codes of terminologies such as SNOMED CT, and whether references lead anywhere.
A plain write warns of modifier extensions and other [ignored elements](../systems/clinical.md#ignored-elements).

## How to search

```text
GET /fhir/Observation?patient=17&code=http://loinc.org|8480-6&date=ge2025-01-01&_sort=-date
```

All parameters must match. Several values with commas between them are alternatives: `status=final,amended`.

"""

_KINDS: Final = (
    (
        "token",
        "`8480-6`, `http://loinc.org|8480-6`, `http://loinc.org|` for all of a system. Case matters for codes and "
        "identifiers, but not for e-mail addresses and other plain text",
        "`:not`",
    ),
    (
        "reference",
        "`17`, `Patient/17` or a URL. This server's own URLs are the same as relative references",
        "a type, as in `subject:Patient=17`; `:identifier` for the identifier inside the reference",
    ),
    (
        "string",
        "the beginning of a text, of a part of an address or of a word of a person's name. Case, accents, spaces and "
        "punctuation are ignored",
        "`:exact`, `:contains`",
    ),
    (
        "date",
        "`2025`, `2025-01-31` or `2025-01-31T09:10:11Z`, after `eq`, `ne`, `gt`, `ge`, `lt`, `le`, `sa`, `eb` or "
        "`ap`. Times are ranges: `2025` lasts a year. Local times are compared unless both sides have a zone",
        "",
    ),
    (
        "quantity",
        "`5.4`, `gt6|http://unitsofmeasure.org|mmol/L`, or `gt6||mmol/L` for that code or unit text, after the "
        "prefixes of dates",
        "",
    ),
    ("uri", "a whole URL", ""),
)

_RESULTS: Final = (
    (
        "`_sort=-date,code`",
        "sorts by these parameters, the first one from latest to earliest, as `_sort:desc=date` does",
    ),
    ("`patient.name=holt`", "is a chain: matches refer to a patient of that name"),
    ("`_has:Condition:patient:code=44054006`", "is a reverse chain: such a condition refers to each match"),
    ("`_count=50`", "sets the size of a page"),
    ("`_total=accurate`", "counts all matches, however many there are. `none` counts nothing"),
    ("`_summary=count`", "answers only with the number of matches"),
    ("`_elements=code,value`", "leaves out all other elements that need not be there"),
    ("`_summary=data`", "leaves out the narrative. `text` gives nothing but the narrative and what must be there"),
    (
        "`_include=MedicationRequest:medication`",
        "adds the resources that matches refer to; `*` follows all references",
    ),
    ("`_revinclude=Provenance:target`", "adds the resources that refer to matches"),
)


_REFUSED: Final = """
An unknown parameter is refused, because without it more would be found. So are composite parameters, chains of
several links, `_include:iterate`, and parameters for plain numbers. With the header
`Prefer: handling=lenient` all of these are ignored and reported.

### Quantities

- **Units are not converted.** `gt6||mmol/L` misses a result in mg/dL, so name each unit that your sources use:
  `value-quantity=gt6||mmol/L,gt108||mg/dL`. Without a unit, numbers of all units are compared. So does `_sort`.
- `5.4` means from 5.35 to under 5.45, also after `ne`. `ap` allows a tenth more or less. Other prefixes compare
  exactly, to 15 significant digits.
- A result such as `<5`, a `Range` and a `SampledData` are intervals. `gt`, `ge`, `lt`, `le` and `ap` match if a part
  of the interval does. `eq`, `sa` and `eb` need all of it.
- `component-code` and `component-value-quantity` may each match another component of one observation.
"""

_EXCHANGE: Final = """## Linked patients

- A merge has a direction, and either patient may state it, by a local reference. The replaced patient's records are
  certainly the survivor's. The survivor's are only possibly the replaced patient's, as with `seealso` and `refer`.
- The consents of all linked patients apply to each. A denied or limited caller can't remove a link, and deleting a
  patient doesn't either. A conditional update or delete follows no link.
- A subject may also have its identifier in a contained `Patient`. An identifier without a `system` matches every
  system. One that you remove still counts for consents, until you erase the patient's previous versions.
- Searches don't warn of a removed identifier, or of the same id under another base URL.
- An erasure removes the patients and their denials in its last step, even if that exceeds its `limit`.

## Patient matching

`POST /fhir/Patient/$match` takes a `Patient`, or `Parameters` with `resource`, `count` and `onlyCertainMatches`.
Candidates come best first, with `search.score` and the extension `match-grade`. A merged patient counts as its
survivor. A candidate shares an identifier, or two of these: the birth date, a name, and an address or contact.

| grade | rule |
| --- | --- |
| `certain` | whole name, birth date, and an identifier, address or contact are equal, for one patient only |
| `probable` | 9 points, a similar first name and birth date, and no other birth year, gender or birth order |
| `possible` | 6 points, or an equal identifier with a `system` |

An identifier has 4 points, the birth date 3, the postal code 1, and first name, family name, street and contact 2
each. A name, date or street with one typing error has 1. Case, accents and punctuation are ignored.

Streets are also compared in the standard form of USPS Publication 28, so "12 North Mill Street, Apt 4" equals
"12 N Mill St #4". A ZIP+4 code counts as its ZIP code. A patient with conflicting versions gets the best one's grade,
but at most `probable`.

A match is never certain with another gender or birth order, another identifier of the same system, or a placeholder
name such as "Baby Girl", "John Doe" or "Trauma". For your own aliases, set the name's `use` to `temp` or `anonymous`.
With `multipleBirth`, it needs an equal identifier.

## Imported records

`ropewalk clinical import` appends the extension `urn:ropewalk:origin` to `meta`, with the record's URL or id at its
source, and its `versionId` and `lastUpdated` there, as far as the input has them.

- A version is left out if a newer one was imported, or if it has been edited here since. With `--source` or `--from`,
  a change of a record that was edited here is refused; otherwise it replaces the edit. A patient's links to other
  sources stay. A record that you deleted is imported again.
- Without a time or version number, the last import wins.
- With `--source` or `--from`, unedited copies of your own records are left out, and links to them lead to the
  originals. An edited copy becomes a separate record.
- `--from` asks for `$everything`, or else searches each type that has the parameter `patient`. It then reads the
  files, practitioners, medications and the like that the records refer to. It follows no redirect.
- If a search by patient alone is refused or empty, it uses the searches that US Core requires:
  by `category`, `intent` or `status`. A warning names the codes that were copied, since records with others are
  missed. After a 400, it tries again with all statuses.
- If a page fails, nothing is imported. A refused type or file is listed, with exit code 1.
- A copy is deleted if its original answers 410. If it is missing otherwise, you get a warning.
- Without `--source`, the name is derived from the base URL.
"""

_US: Final = """## US requirements

Ropewalk is not certified, and claims no US Core profile, because it validates none. The tables compare it with the
published requirements. Inferno itself has not been run against it: most of its tests need an authorization server,
which Ropewalk is not.

### US Core 6.1.0: the server's CapabilityStatement
"""

_US_CORE: Final = (
    ("the Patient profile and at least one other, with Must Support", "SHALL", "no", "every element is kept, but no "
     "profile is checked or declared"),
    ("FHIR's RESTful behavior, in JSON", "SHALL", "yes", ""),
    ("400 for an invalid parameter, 404 for an unknown resource", "SHALL", "yes", ""),
    ("401, 403 or 404 for an unauthorized request, 403 for insufficient scopes", "SHALL", "yes", "with "
     "`--access`. A consent's denial gets 403"),
    ("the guide's security requirements, such as TLS", "SHALL", "partly", "every request is audited. `--access` "
     "adds TLS and login. Your OpenID Connect provider authorizes apps"),
    ("`read`, `search-type` and `create`", "SHALL", "yes", "for every type"),
    ("the mandatory search parameters and their combinations", "SHALL", "yes", ""),
    ("the chains `practitioner.identifier` and `practitioner.name` of PractitionerRole", "SHALL", "yes", ""),
    ("`_revinclude=Provenance:target`", "SHALL", "yes", "of the Provenance that was written: none is generated"),
    ("`$docref`", "SHALL", "partly", "it returns stored documents, and generates no CCD. `profile` is refused"),
    ("the optional searches", "SHOULD", "partly", "all except CareTeam `role`, Condition `asserted-date`, Encounter "
     "`discharge-disposition` and Goal `description`"),
    ("`vread` and `history-instance`", "SHOULD", "yes", ""),
    ("profiles in `meta.profile`", "SHOULD", "partly", "they are returned as they were written"),
    ("XML", "SHOULD", "no", ""),
    ("SMART App Launch", "SHOULD", "partly", "discovery, and scopes without a query. Launch and tokens are up to "
     "your provider"),
    ("`ValueSet/$expand`", "SHOULD", "no", ""),
    ("the listed values of `_include`", "SHOULD", "yes", ""),
    ("`update`, `patch`, `delete`, `history-type`, `history-system`, `transaction`, `batch`", "MAY", "yes", ""),
    ("`search-system`", "MAY", "no", ""),
)  # fmt: skip

_INFERNO_TITLE: Final = """### Inferno's test kit 8.0.0 for 170.315(g)(10)

"Your data" means that the server returns what was written, so the result depends on the records.
"""

_INFERNO: Final = (
    ("Standalone patient app", "SMART discovery, launch, OpenID Connect, refresh tokens, full and limited access",
     "partly", "discovery, full and limited access. The rest is up to your provider"),
    ("EHR practitioner app", "SMART launch from an EHR, with its context", "your provider", ""),
    ("Single patient API", "TLS 1.2 or later", "yes", "with `--access`"),
    ("", "a CapabilityStatement for FHIR 4.0.1 and JSON", "yes", ""),
    ("", "it instantiates US Core's, and lists its profiles", "no", "we validate no profile"),
    ("", "read, and the mandatory searches by GET and POST", "yes", "with comparators and `system|code`"),
    ("", "`_revinclude` of Provenance, `_include` of Medication", "yes", ""),
    ("", "resources conform to their profiles and value sets", "your data", ""),
    ("", "Must Support elements are present, and their references resolve", "your data", ""),
    ("", "clinical notes, their attachments, and reasons for missing data", "your data", ""),
    ("Multi-patient API", "SMART Backend Services authorization", "partly", "`system/` scopes are enforced. Your "
     "provider issues the token, which needs `fhirUser` or a grant with `--as`"),
    ("", "TLS; an export or a download without a token is refused", "yes", "with `--access`"),
    ("", "the CapabilityStatement declares `Group/$export`", "yes", ""),
    ("", "kick-off with 202 and `Content-Location`, status, and a manifest with absolute URLs", "yes", ""),
    ("", "cancellation with 202, and then 404", "yes", ""),
    ("", "`_outputFormat` and `_since`", "yes", ""),
    ("", "the files hold the group's patients", "yes", ""),
    ("", "exported resources conform to their profiles", "your data", ""),
    ("Additional authorization", "public and asymmetric clients, revocation, introspection, invalid `aud`, token and "
     "PKCE requests, v1 and granular scopes", "partly", "`aud` is checked, and v1 scopes work. Granular scopes grant "
     "nothing. A token that the provider revokes works until it expires"),
    ("Visual inspection", "app registration, the authorization screen, token lifetimes, public documentation",
     "no", "these are attested by the developer who seeks certification"),
)  # fmt: skip


def fhir_page() -> str:
    """Return the page."""
    common = parameters_of("Binary")
    own = {
        type_: [each for name, each in sorted(parameters_of(type_).items()) if name not in common]
        for type_ in sorted(RESOURCES)
    }
    rows = [("all types", *_by_kind(common.values()))]
    rows += [(type_, *_by_kind(parameters)) for type_, parameters in own.items() if parameters]
    kinds = [kind for kind, _, _ in _KINDS]
    return "\n".join(
        (
            _CHECKED + table(("kind", "value", "modifiers"), _KINDS),
            "Every parameter has `:missing=true` and `:missing=false`.\n",
            table(("parameter", "effect"), _RESULTS) + _REFUSED,
            _EXCHANGE,
            _US,
            table(("requirement", "level", "met", "note"), _US_CORE),
            _INFERNO_TITLE,
            table(("group", "what it checks", "met", "note"), _INFERNO),
            "## Parameters\n",
            table(("type", *kinds), rows),
        )
    )


def _by_kind(parameters: Iterable[Parameter]) -> list[str]:
    """Return the names of parameters of each kind."""
    found: dict[str, list[str]] = {kind: [] for kind, _, _ in _KINDS}
    for each in parameters:
        found["token" if each.kind == "true" else each.kind].append(f"`{each.name}`")
    return [", ".join(names) for names in found.values()]
