"""A shop's tax rates, stored by place, so that a checkout reads only those of its address.

    tax/COUNTRY                     the names of its regions, if a rate depends on them
    tax/COUNTRY/REGION/POSTCODE     the rates of one place; REGION and POSTCODE are empty if they name none
    tax/districts                   present if British postcodes end at their district

New tax settings replace all of these keys.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/commerce/checkout/test_tax.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core import keys_after
from ropewalk.systems.commerce.checkout.countries import country_code, folded
from ropewalk.systems.commerce.checkout.documents import Address
from ropewalk.systems.commerce.checkout.postcodes import (
    ZIP_DIGITS,
    beginnings,
    british_beginnings,
    lacks_digits,
    may_reach_state,
)
from ropewalk.systems.commerce.checkout.regions import region_name
from ropewalk.systems.commerce.checkout.tax_rates import POSTCODE_LENGTH_MAX, LocalRate, TaxSettings, rates_for

_AFTER_DIGITS: Final = ":"
"""A character that sorts between the digits and the letters."""

DISTRICTS: Final = "tax/districts"

_COMPARED_MAX: Final = 100
"""How many ZIP+4 codes of one ZIP code a checkout compares. With more, it asks for the whole code."""


class TaxRegions(msgspec.Struct, frozen=True, tag="tax_regions", gc=False):
    """The codes of a country's regions, by each of their names."""

    codes: dict[str, str]


class TaxDistricts(msgspec.Struct, frozen=True, tag="tax_districts", gc=False):
    """The mark of settings in which `E1` is a British district. In those of versions 5 and 6, it matches `E14`."""


class TaxPlace(msgspec.Struct, frozen=True, tag="tax_place", gc=False):
    """The rates that name one place, and the positions of those among them that override local rates."""

    rates: tuple[LocalRate, ...]
    overriding: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET


class LocalTax(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The rates at an address, in the order of the settings, and how they apply: see `TaxPlace` and `TaxSettings`."""

    rates: tuple[LocalRate, ...]
    included: bool
    overriding: tuple[int, ...] = ()
    shipping_follows_goods: bool = False


class UnclearAddress(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The `field` of an address that is missing or invalid although the rates depend on it, and what to send."""

    field: str
    advice: str


def index_of(settings: TaxSettings) -> dict[str, TaxRegions | TaxPlace]:
    """Return the stored values for valid settings, by key."""
    tables = settings.region_codes()
    index: dict[str, TaxRegions | TaxPlace] = {}
    places: dict[str, list[LocalRate]] = {}
    for rate in settings.local_rates():
        if rate.region:
            index[f"tax/{rate.country}"] = TaxRegions(tables[rate.country])
        places.setdefault(_area(rate.country, rate.region) + rate.postcode, []).append(rate)
    overriding = settings.overriding
    for key, rates in places.items():
        positions = tuple([rate.position for rate in rates if rate.position in overriding])
        index[key] = TaxPlace(tuple(rates), positions or msgspec.UNSET)
    return index


def has_british_postcodes(settings: TaxSettings) -> bool:
    """Return True if a rate depends on a British postcode."""
    return any(rate.postcodes and country_code(rate.country) == "GB" for rate in settings.rates)


def tax_at(
    index: Mapping[str, object], address: Address, *, included: bool, shipping_follows_goods: bool = False
) -> LocalTax | UnclearAddress:
    """Return all rates whose place includes an address."""
    country = country_code(address.address_country)
    if country is None:
        return UnclearAddress("address_country", "Use a code of ISO 3166-1, such as US.")
    areas, region = [_area(country, "")], None

    regions = index.get(f"tax/{country}")
    if isinstance(regions, TaxRegions):
        region = regions.codes.get(region_name(country, address.address_region))
        if region is None:
            return UnclearAddress("address_region", f"Use one of {', '.join(sorted({*regions.codes.values()}))}.")
        areas.append(_area(country, region))

    postcode = folded(address.postal_code).upper()[:POSTCODE_LENGTH_MAX]
    matching = beginnings(postcode)
    if country == "GB" and DISTRICTS in index:
        if (districts := british_beginnings(postcode)) is None and _has_postcodes(index, areas):
            return UnclearAddress("postal_code", "Use the whole postcode, such as E14 5AB.")
        matching = districts or matching
    elif lacks_digits(country, postcode) and _has_postcodes(index, areas):
        return UnclearAddress("postal_code", "Use the whole postcode, with any leading zero.")
    elif not _is_sufficient(index, areas, postcode):
        if country != "US" or len(postcode) != ZIP_DIGITS or not postcode.isdigit():
            return UnclearAddress("postal_code", "Use the whole postcode, without a country's letters.")
        if not _is_uniform(index, areas, postcode):
            return UnclearAddress("postal_code", "Rates differ within this ZIP code. Use the ZIP+4 code.")
    rates, overriding = _rates_at(index, areas, matching)
    if country == "US" and region and _is_elsewhere(postcode, region, rates):
        return UnclearAddress("postal_code", f"This ZIP code is not in {region}. Correct it, or the state.")
    return LocalTax(rates, included, overriding, shipping_follows_goods)


def _is_elsewhere(postcode: str, state: str, rates: Sequence[LocalRate]) -> bool:
    """Return True if a whole ZIP code contradicts its state, and none of that state's `rates` names it."""
    if (
        len(postcode) not in (ZIP_DIGITS, ZIP_DIGITS + 4)
        or not postcode.isdigit()
        or may_reach_state(postcode, state)
    ):
        return False
    return not any(rate.region and rate.postcode for rate in rates)


def _rates_at(
    index: Mapping[str, object], areas: Sequence[str], postcodes: Sequence[str]
) -> tuple[tuple[LocalRate, ...], tuple[int, ...]]:
    """Return the rates for the beginnings of a postcode, and the positions of those that override local ones."""
    stored = [index.get(area + postcode) for area in areas for postcode in postcodes]
    places = [each for each in stored if isinstance(each, TaxPlace)]
    rates = sorted((rate for place in places for rate in place.rates), key=lambda rate: rate.position)
    overriding = [position for place in places for position in place.overriding or ()]
    return tuple(rates), tuple(overriding)


def _is_uniform(index: Mapping[str, object], areas: Sequence[str], zip_code: str) -> bool:
    """Return True if each ZIP+4 code that a rate names within a ZIP code pays the same as that ZIP code."""
    longer = {
        key.removeprefix(area)
        for area in areas
        for key in keys_after(index, area + zip_code, limit=_COMPARED_MAX + 1)
        if key.startswith(area + zip_code)
    }
    if len(longer) > _COMPARED_MAX:
        return False
    places = [_rates_at(index, areas, beginnings(each)) for each in (zip_code, *sorted(longer))]
    for tax_code in sorted({"", *(rate.tax_code or "" for rates, _ in places for rate in rates)}):
        charged = [rates_for(rates, tax_code, overriding=overriding) for rates, overriding in places]
        first, *others = ({(each.title, each.millionths, each.on_shipping) for each in rates} for rates in charged)
        if any(each != first for each in others):
            return False
    return True


def _area(country: str, region: str) -> str:
    return f"tax/{country}/{region}/"


def _is_sufficient(index: Mapping[str, object], areas: Sequence[str], postcode: str) -> bool:
    """Return False if a postcode is cut off, or begins with a letter while the rates' begin with digits."""
    if _has_postcodes(index, areas, after=postcode, prefix=postcode):
        return False
    if postcode[:1].isdigit() or not _has_postcodes(index, areas):
        return True
    return _has_postcodes(index, areas, after=_AFTER_DIGITS)


def _has_postcodes(index: Mapping[str, object], areas: Sequence[str], *, after: str = "", prefix: str = "") -> bool:
    following = ((area, key) for area in areas for key in keys_after(index, area + after, limit=1))
    return any(key.startswith(area + prefix) for area, key in following)
