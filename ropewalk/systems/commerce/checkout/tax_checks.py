"""The checks that refuse new tax settings which would not charge what the shop intends.

The route runs them, not the machine, so that settings which were stored earlier keep their meaning.

Checked by: tests/systems/commerce/checkout/test_tax.py
"""

import unicodedata
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

from ropewalk.systems.commerce.checkout.postcodes import (
    beginnings,
    is_in_state,
    is_within,
    lacks_digits,
    with_leading_zeros,
)
from ropewalk.systems.commerce.checkout.tax_rates import LocalRate, TaxSettings, rates_for
from ropewalk.text import normalize

_USUAL_PREFIX_DIGITS: Final = 3
"""Up to this length, digits are an ordinary beginning of postcodes."""

_CodedRates = dict[tuple[str, str, str], LocalRate]
"""The rates of one title and country that have a tax code, by that code in lower case, region and postcode."""


def ambiguities_in(settings: TaxSettings) -> list[str]:
    """Return the reasons to refuse settings that pass `mistake_in_tax`. Each begins with the path of its field."""
    rates = list(settings.local_rates())
    return [*_short_postcodes(settings, rates), *_similar_titles(rates), *_hidden_rates(settings, rates)]


def _hidden_rates(settings: TaxSettings, local_rates: Sequence[LocalRate]) -> Iterator[str]:
    # By title, country and region. Under the region None, a country has those of all its regions again.
    general: dict[tuple[str, str, str | None], list[LocalRate]] = defaultdict(list)
    coded: dict[tuple[str, str], _CodedRates] = defaultdict(dict)
    undeclared: list[LocalRate] = []
    for rate in local_rates:
        if rate.tax_code is None:
            for region in rate.region, None:
                general[rate.title, rate.country, region].append(rate)
            continue
        coded[rate.title, rate.country][rate.tax_code.casefold(), rate.region, rate.postcode] = rate
        if settings.rates[rate.position].overrides_local_rates is None:
            undeclared.append(rate)
    for rates in general.values():
        rates.sort(key=lambda rate: rate.postcode)

    overriding, reported = settings.overriding, set[int]()
    for rate in undeclared:
        for region in (rate.region, "") if rate.region else (None,):
            if rate.position in reported:
                break
            local = _hiding(
                rate, general[rate.title, rate.country, region], coded[rate.title, rate.country], overriding
            )
            if local is None:
                continue
            reported.add(rate.position)
            place = " ".join(filter(None, (local.country, local.region, local.postcode)))
            yield (
                f"tax.rates[{rate.position}]: In {place}, the tax_code {rate.tax_code!r} would pay "
                f"{local.percent_text}% instead of {rate.percent_text}%, because tax.rates[{local.position}] has "
                "a more specific place. Set overrides_local_rates to true, or to false if this is right."
            )


def _hiding(
    rate: LocalRate, general: Sequence[LocalRate], coded: _CodedRates, overriding: frozenset[int]
) -> LocalRate | None:
    """Return a rate without a tax code that replaces `rate` somewhere. `general` is sorted by postcode."""
    tax_code = (rate.tax_code or "").casefold()
    for index in range(bisect_left(general, rate.postcode, key=lambda each: each.postcode), len(general)):
        local = general[index]
        if not local.postcode.startswith(rate.postcode):
            break
        if local.millionths == rate.millionths or not is_within(rate.country, local.postcode, rate.postcode):
            continue
        keys = product([tax_code], ("", rate.region or local.region), _around(local))
        competing = [coded[key] for key in keys if key in coded]
        if rates_for([local, *competing], tax_code, overriding=overriding) == [local]:
            return local
    return None


def _around(rate: LocalRate) -> list[str]:
    """Return the postcodes of all rates whose place could contain that of a rate."""
    return [each for each in beginnings(rate.postcode) if is_within(rate.country, rate.postcode, each)]


def _similar_titles(rates: Sequence[LocalRate]) -> Iterator[str]:
    """Yield each title that looks like another one which applies at the same address."""
    letters = {title: _visible(title) for title in {rate.title for rate in rates}}
    if len(set(letters.values())) == len(letters):
        return
    # By country, look of the title and postcode: the first rate of each region.
    places: dict[tuple[str, str, str], dict[str, LocalRate]] = defaultdict(dict)
    for rate in rates:
        places[rate.country, letters[rate.title], rate.postcode].setdefault(rate.region, rate)
    reported = set[frozenset[str]]()
    for rate in rates:
        for postcode in _around(rate):
            regions = places.get((rate.country, letters[rate.title], postcode), {})
            for other in [regions.get(rate.region), regions.get("")] if rate.region else regions.values():
                if other is None or other.title == rate.title or {rate.title, other.title} in reported:
                    continue
                reported.add(frozenset((rate.title, other.title)))
                yield (
                    f"tax.rates[{rate.position}].title: {rate.title!r} differs from {other.title!r} of "
                    f"tax.rates[{other.position}] only in case or spaces, so both would be charged. Spell them alike."
                )


def _visible(title: str) -> str:
    """Remove case, spaces and invisible characters."""
    plain = "".join(normalize("NFKC", title).casefold().split())
    return "".join(each for each in plain if unicodedata.category(each) != "Cf")


def _short_postcodes(settings: TaxSettings, rates: Sequence[LocalRate]) -> Iterator[str]:
    countries = {rate.position: rate.country for rate in rates}
    states: dict[int, set[str]] = defaultdict(set)
    for rate in rates:
        if rate.country == "US" and rate.region:
            states[rate.position].add(rate.region)
    for position, country in countries.items():
        for postcode in settings.rates[position].postcodes:
            if lacks_digits(country, postcode) and (problem := _problem_of(postcode, sorted(states[position]))):
                yield f"tax.rates[{position}].postcodes: {problem}"


def _problem_of(postcode: str, states: Sequence[str]) -> str:
    """Say why some digits are no plain beginning of postcodes, or return an empty string."""
    whole = with_leading_zeros(postcode)
    may_be_whole = not postcode.startswith("0") and (not states or any(is_in_state(whole, each) for each in states))
    if states and not any(is_in_state(postcode, each) for each in states):
        advice = f"If it has lost a leading zero, write {whole!r}." if may_be_whole else "Correct it, or `regions`."
        return f"No ZIP code of {', '.join(states)} begins with {postcode!r}. {advice}"
    if may_be_whole and len(postcode) > _USUAL_PREFIX_DIGITS:
        return f"{postcode!r} may have lost a leading zero. Write {whole!r}, or list the whole codes that begin so."
    return ""
