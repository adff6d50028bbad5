"""The forms of postcodes that tax rates depend on: leading zeros, the ZIP codes of each state, and British districts.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/commerce/checkout/test_tax.py
"""

import re
from typing import Final

ZIP_DIGITS: Final = 5

_FIVE_DIGIT_COUNTRIES: Final = frozenset({"US", "DE", "ES", "FI", "FR", "IT", "MX"})
"""Countries whose postcodes have five digits, and may begin with a zero."""

_SHORT_ZIP_PLUS_4: Final = (7, 8)
"""The lengths of a ZIP+4 code that has lost two zeros, or one."""

_ZIP_AREAS: Final = """
AA 340; AE 090-099; AK 995-999; AL 350-369; AP 962-966; AR 716-729; AS 967; AZ 850-865; CA 900-961; CO 800-816;
CT 060-069; DC 200-205 569; DE 197-199; FL 320-349; GA 300-319 398-399; GU 969; HI 967-968; IA 500-528; ID 832-838;
IL 600-629; IN 460-479; KS 660-679; KY 400-427; LA 700-714; MA 010-027 055; MD 206-219; ME 039-049; MI 480-499;
MN 550-567; MO 630-658; MP 969; MS 386-397; MT 590-599; NC 270-289; ND 580-588; NE 680-693; NH 030-038; NJ 070-089;
NM 870-884; NV 889-898; NY 005 063 100-149; OH 430-459; OK 730-749; OR 970-979; PA 150-196; PR 006-009; RI 028-029;
SC 290-299; SD 570-577; TN 370-385; TX 733 750-799 885; UT 840-847; VA 201 220-246; VI 008; VT 050-059; WA 980-994;
WI 530-549; WV 247-268; WY 820-831 834
"""
"""The first three digits of the ZIP codes of each state. A few whole codes also reach across a state's border."""

_AREAS_BY_STATE: Final = {
    state: [(each[:3], each[-3:]) for each in areas] for state, *areas in map(str.split, _ZIP_AREAS.split(";"))
}

_BORDERS: Final = """
AL FL GA MS TN; AR LA MO MS OK TN TX; AZ CA CO NM NV UT; CA NV OR; CO KS NE NM OK UT WY; CT MA NY RI; DC MD VA;
DE MD NJ PA; FL GA; GA NC SC TN; IA IL MN MO NE SD WI; ID MT NV OR UT WA WY; IL IN KY MO WI; IN KY MI OH;
KS MO NE OK; KY MO OH TN VA WV; LA MS TX; MA NH NY RI VT; MD PA VA WV; ME NH; MI OH WI; MN ND SD WI; MO NE OK TN;
MS TN; MT ND SD WY; NC SC TN VA; ND SD; NE SD WY; NH VT; NJ NY PA; NM OK TX UT; NV OR UT; NY PA VT; OH PA WV; OK TX;
OR WA; PA WV; SD WY; TN VA; UT WY; VA WV
"""
"""Each state with the later ones in the alphabet that it borders."""

_NEIGHBOURS: Final = [{state, other} for state, *others in map(str.split, _BORDERS.split(";")) for other in others]

_BRITISH: Final = re.compile(r"(([A-Z]{1,2})[0-9]{1,2})[A-Z]?(?=[0-9][A-Z]{2}$)")
"""The outward code of a whole British postcode, with its district and its area: `EC1A`, `EC1` and `EC`."""

_BRITISH_DISTRICT: Final = re.compile(r"[A-Z]{1,2}[0-9]{1,2}")


def lacks_digits(country: str, postcode: str) -> bool:
    """Return True if a postcode without punctuation is too short for its country, as after losing a leading zero."""
    is_short = len(postcode) < ZIP_DIGITS or len(postcode) in _SHORT_ZIP_PLUS_4
    return country in _FIVE_DIGIT_COUNTRIES and postcode.isdigit() and is_short


def with_leading_zeros(postcode: str) -> str:
    """Return the five or nine digits from which a spreadsheet would have made this number."""
    return postcode.zfill(ZIP_DIGITS if len(postcode) <= ZIP_DIGITS else ZIP_DIGITS + 4)


def is_in_state(beginning: str, state: str) -> bool:
    """Return True if ZIP codes of a state can begin so, or if the state is unknown."""
    digits = beginning[:3]
    areas = _AREAS_BY_STATE.get(state)
    return areas is None or any(first[: len(digits)] <= digits <= last[: len(digits)] for first, last in areas)


def may_reach_state(zip_code: str, state: str) -> bool:
    """Return True if a ZIP code is of a state, or of one that borders it, since a few reach across."""
    if is_in_state(zip_code, state):
        return True
    return any(is_in_state(zip_code, each) for pair in _NEIGHBOURS if state in pair for each in pair)


def beginnings(postcode: str) -> list[str]:
    """Return all beginnings of a postcode, from the empty one to the whole."""
    return [postcode[:length] for length in range(len(postcode) + 1)]


def british_beginnings(postcode: str) -> list[str] | None:
    """Return the beginnings that name the area, district, sector or unit of a British postcode, if it is whole.

    `E14 5AB` is not in the district `E1`, nor `E1 4AB` in `E14`, nor `EH1 1AA` in the area `E`.
    """
    outward = _BRITISH.match(postcode)
    if outward is None:
        return None
    inward = [each for each in beginnings(postcode)[outward.end() + 1 :] if not _BRITISH_DISTRICT.fullmatch(each)]
    return list(dict.fromkeys(["", outward[2], outward[1], outward[0], *inward]))


def is_within(country: str, inner: str, outer: str) -> bool:
    """Return True if the place of one rate's postcode lies within that of another's."""
    if not inner.startswith(outer):
        return False
    if country != "GB" or outer in ("", inner):
        return True
    if outer.isalpha():
        return inner[len(outer)].isdigit()
    # `E1` has `E1W` and `E14AB`, but neither the district `E14` nor its `E145AB`.
    return not (_BRITISH_DISTRICT.fullmatch(outer + "0") and re.fullmatch(r"[0-9]([0-9].*)?", inner[len(outer) :]))
