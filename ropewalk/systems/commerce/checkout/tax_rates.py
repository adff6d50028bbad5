"""A shop's tax settings, and the choice of the rates for a product.

Rates with different titles add up, as a state's and a city's do. Of those with one title, only the most specific
applies: the longest postcode, then a region, then a tax code. A rate with `overrides_local_rates` first excludes all
rates of its title that have no tax code.

Checked by: tests/systems/commerce/checkout/test_tax.py
"""

from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from itertools import product
from typing import Annotated, Final

import msgspec

from ropewalk.systems.commerce.checkout.countries import country_code, folded
from ropewalk.systems.commerce.checkout.limits import TAX_PLACES_MAX, TAX_RATES_MAX, TAX_REGIONS_MAX
from ropewalk.systems.commerce.checkout.regions import REGION_CODES, region_name

POSTCODE_LENGTH_MAX: Final = 10
_PERCENT_DECIMALS: Final = 4

_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
_Postcode = Annotated[str, msgspec.Meta(min_length=1, max_length=POSTCODE_LENGTH_MAX)]
_Regions = Annotated[dict[_Name, tuple[_Name, ...]], msgspec.Meta(max_length=TAX_REGIONS_MAX)]


class LocalRate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rate at `position` in the settings, for one of its places. 19 % are 190,000 `millionths`."""

    title: str
    millionths: int
    tax_code: str | None
    on_shipping: bool
    country: str
    region: str
    postcode: str
    position: int

    @property
    def percent_text(self) -> str:
        """The percentage without trailing zeros."""
        return f"{Decimal(self.millionths).scaleb(-_PERCENT_DECIMALS).normalize():f}"

    @property
    def specificity(self) -> tuple[int, bool, bool]:
        """The key by which the rates with one title compete."""
        return len(self.postcode), bool(self.region), self.tax_code is not None


class TaxRate(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A tax of `percent` in a country, optionally only in some `regions`, or where postcodes begin with `postcodes`.

    With `tax_code`, it applies only to variants with that code. With `on_shipping`, it applies to shipping too.
    A rate with `tax_code` yields to a general rate for a smaller place, unless `overrides_local_rates` is true. New
    settings in which that happens must say true or false.
    """

    title: _Name
    percent: Decimal
    country: _Name
    regions: tuple[_Name, ...] = ()
    postcodes: tuple[_Postcode, ...] = ()
    tax_code: _Name | None = None
    on_shipping: bool = False
    overrides_local_rates: bool | None = None

    def __post_init__(self) -> None:
        is_in_range = self.percent.is_finite() and 0 <= self.percent <= 100
        if not is_in_range or self.percent != round(self.percent, _PERCENT_DECIMALS):
            raise ValueError(f"Invalid percent. Use 0 to 100, with up to {_PERCENT_DECIMALS} decimal places")

    def at(self, country: str, region: str, postcode: str, *, position: int) -> LocalRate:
        """Return this rate for one of its places."""
        millionths = int(self.percent.scaleb(_PERCENT_DECIMALS))
        return LocalRate(self.title, millionths, self.tax_code, self.on_shipping, country, region, postcode, position)


class TaxSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A shop's tax rates. Tax is added to prices and shipping rates, unless it is `included` in them.

    `regions` has, by country, the code of each region with its other names. The US and Canada are built in.
    With `shipping_follows_goods`, shipping is spread over the shipped lines, and taxed at their rates. `PUT /shop`
    sets it by default.
    """

    rates: Annotated[tuple[TaxRate, ...], msgspec.Meta(max_length=TAX_RATES_MAX)]
    included: bool = False
    regions: dict[_Name, _Regions] | msgspec.UnsetType = msgspec.UNSET
    shipping_follows_goods: bool | msgspec.UnsetType = msgspec.UNSET

    @property
    def overriding(self) -> frozenset[int]:
        """The positions of the rates that override local ones."""
        return frozenset(position for position, rate in enumerate(self.rates) if rate.overrides_local_rates)

    def local_rates(self) -> Iterator[LocalRate]:
        """Yield each rate for each of its places. The settings must be valid."""
        tables = self.region_codes()
        for position, rate in enumerate(self.rates):
            country = country_code(rate.country) or ""
            regions = [tables[country][region_name(country, name)] for name in rate.regions]
            for region, postcode in product(regions or [""], rate.postcodes or ("",)):
                yield rate.at(country, region, postcode, position=position)

    def region_codes(self) -> dict[str, dict[str, str]]:
        """Return, by country, the code for each `region_name`. Raise ValueError if `regions` is invalid."""
        tables = {country: dict(codes) for country, codes in REGION_CODES.items()}
        for given, regions in (self.regions or {}).items():
            country = country_code(given)
            if country is None:
                raise ValueError(f"Unknown country {given!r}. Use a code of ISO 3166-1, such as US.")
            codes = tables.setdefault(country, {})
            for region, names in regions.items():
                code = region_name(country, region).upper()
                for text in region, *names:
                    name = region_name(country, text)
                    if not name:
                        raise ValueError(f"Invalid name {text!r} in {country}. Use letters or digits.")
                    if codes.setdefault(name, code) != code:
                        raise ValueError(f"{text!r} already names the region {codes[name]} of {country}. Remove it.")
        # The shop caches these tables, so they must have the order in which they are stored.
        return {country: dict(sorted(codes.items())) for country, codes in tables.items()}


def rates_for(local: Sequence[LocalRate], tax_code: str, *, overriding: Collection[int] = ()) -> list[LocalRate]:
    """Return the most specific rate of each title, for a variant with this tax code.

    `overriding` has the positions of the rates that override local ones.
    """
    matching = [each for each in local if each.tax_code is None or each.tax_code.casefold() == tax_code.casefold()]
    overridden = {each.title for each in matching if each.position in overriding}
    best: dict[str, LocalRate] = {}
    for each in matching:
        if each.tax_code is None and each.title in overridden:
            continue
        if each.title not in best or each.specificity > best[each.title].specificity:
            best[each.title] = each
    return list(best.values())


def mistake_in_tax(settings: TaxSettings) -> str:
    """Return the first mistake in the settings, with the path of its field, or an empty string."""
    places = sum(max(1, len(rate.regions)) * max(1, len(rate.postcodes)) for rate in settings.rates)
    if places > TAX_PLACES_MAX:
        return f"tax.rates: They name {places:,} places, and the limit is {TAX_PLACES_MAX:,}. Use shorter postcodes."
    try:
        tables = settings.region_codes()
    except ValueError as error:
        return f"tax.regions: {error}"
    owners: dict[object, int] = {}
    for index, rate in enumerate(settings.rates):
        at, country = f"tax.rates[{index}]", country_code(rate.country)
        if country is None:
            return f"{at}.country: Unknown country {rate.country!r}. Use a code of ISO 3166-1, such as US."
        if rate.regions and country not in tables:
            return f"{at}.regions: Unknown regions. List all regions of {country} in tax.regions, or use postcodes."
        regions = [tables[country].get(region_name(country, name)) for name in rate.regions]
        if None in regions:
            return f"{at}.regions: {country} has no region {rate.regions[regions.index(None)]!r}. Use its code."
        for postcode in rate.postcodes:
            if postcode != folded(postcode).upper():
                return f"{at}.postcodes: Invalid postcode {postcode!r}. Give its beginning, in capitals and digits."
        if rate.on_shipping and rate.tax_code is not None:
            return f"{at}.on_shipping: Shipping has no tax code. Set it on a rate without `tax_code`."
        if rate.overrides_local_rates and rate.tax_code is None:
            return f"{at}.overrides_local_rates: Only a rate with `tax_code` can override others. Remove it."
        for place in product([country], regions or [""], rate.postcodes or ("",)):
            owner = owners.setdefault((rate.title, (rate.tax_code or "").casefold(), place), index)
            if owner != index:
                return f"{at}: tax.rates[{owner}] has the same title and place. Remove one, or rename it to add both."
    return ""
