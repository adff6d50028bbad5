"""The members of a checkout request that the shop doesn't act on. The checkout shows what applies instead.

When an agent creates or updates a checkout, an ignored member gets a warning in the checkout's `messages`. Its code
is `ignored`, or `eligibility_not_accepted`. A currency, a price or a list of lines gets one only if it differs from
the shop's.

Without a warning, the shop ignores the other hints in `context`, `signals`, `attribution`, an instrument's `display`,
and the members that the protocol reserves for the shop, such as titles and totals. It stores the buyer's `consent`
for you to act on, and saves addresses regardless. An update keeps the members that it omits, although the protocol
calls it a full replacement. Pickup and a second fulfillment method are refused.

Checked by: tests/systems/commerce/checkout/test_ignored.py
"""

from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from ropewalk.http import IgnoredElement
from ropewalk.systems.commerce.checkout.documents import Asked, Checkout, Method, Note

_ucp: Final = partial(IgnoredElement, "UCP")

_ELIGIBILITY: Final = _ucp("context.eligibility", "The shop grants no benefit for it.")
_CURRENCY: Final = _ucp("currency", "All amounts are in the shop's currency.")
_PRICE: Final = _ucp("item.price", "The shop's own price differs, and is charged.")
_PARENT: Final = _ucp("parent_id", "Each line is priced, shipped and refunded on its own.")
_METHOD_LINES: Final = _ucp("line_item_ids", "All lines that need shipping go to the selected destination.")
_GROUPS: Final = _ucp("selected_option_id", "The checkout has no such group, so another option applies.")


class IgnoredMember(NamedTuple):
    """An ignored element of a checkout request, with its JSONPath and the code of its warning."""

    element: IgnoredElement
    path: str
    code: str = "ignored"

    @property
    def note(self) -> Note:
        """The warning in the checkout's `messages`."""
        return Note("warning", self.code, self.path, self.element.text)


def ignored_in_checkout(asked: Asked, checkout: Checkout) -> Iterator[IgnoredMember]:
    """Yield what a request to create or update a checkout has asked in vain. `checkout` is its result."""
    context = asked.context if isinstance(asked.context, dict) else {}
    if context.get("eligibility"):
        yield IgnoredMember(_ELIGIBILITY, "$.context.eligibility", "eligibility_not_accepted")
    for path, currency in ("$.context.currency", context.get("currency")), ("$.currency", asked.currency):
        if currency and str(currency).upper() != checkout.currency:
            yield IgnoredMember(_CURRENCY, path)
    for index, (wanted, line) in enumerate(zip(asked.line_items or (), checkout.line_items, strict=False)):
        if wanted.item.price not in (0, line.item.price):
            yield IgnoredMember(_PRICE, f"$.line_items[{index}].item.price")
        if wanted.parent_id:
            yield IgnoredMember(_PARENT, f"$.line_items[{index}].parent_id")
    if asked.fulfillment and asked.fulfillment.methods and checkout.fulfillment:
        yield from _in_method(asked.fulfillment.methods[0], checkout.fulfillment.methods[0])


def _in_method(wanted: Method, method: Method) -> Iterator[IgnoredMember]:
    if wanted.line_item_ids and not set(method.line_item_ids) <= set(wanted.line_item_ids):
        yield IgnoredMember(_METHOD_LINES, "$.fulfillment.methods[0].line_item_ids")
    selected = {group.selected_option_id for group in method.groups}
    surplus = {group.selected_option_id for group in wanted.groups[len(method.groups) :]}
    if method.groups and surplus - selected - {None}:
        yield IgnoredMember(_GROUPS, "$.fulfillment.methods[0].groups")
