"""Checkout and order documents of the Universal Commerce Protocol, version 2026-04-08.

The same types serve requests and responses: fields that an agent may not set are overwritten when the checkout is
priced. Amounts are in minor units. Members with their default value are omitted.

Checked by: tests/systems/commerce/checkout/test_protocol.py
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec

from ropewalk.systems.commerce.checkout.limits import (
    CODES_MAX,
    EMAIL_CHARS_MAX,
    LINES_MAX,
    NOTES_MAX,
    QUANTITY_MAX,
    TEXT_CHARS_MAX,
)

VERSION: Final = "2026-04-08"

ORDER: Final = "dev.ucp.shopping.order"

ORDER_UCP: Final[dict[str, object]] = {"version": VERSION, "capabilities": {ORDER: [{"version": VERSION}]}}
"""The `ucp` member of an order, in responses and events."""

Text = Annotated[str, msgspec.Meta(max_length=TEXT_CHARS_MAX)]
Email = Annotated[str, msgspec.Meta(max_length=EMAIL_CHARS_MAX)]
Quantity = Annotated[int, msgspec.Meta(ge=1, le=QUANTITY_MAX)]


class Wire(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A struct whose default values are left out of JSON and of the log."""


class SubLine(Wire, frozen=True):
    """A part of a total, such as the tax that it includes."""

    display_text: str
    amount: int


class Total(Wire, frozen=True):
    """One line of a price breakdown: `subtotal`, `discount` (negative), `fulfillment`, `tax` or `total`."""

    type: str
    amount: int
    display_text: str = ""
    lines: tuple[SubLine, ...] = ()


def sum_of(totals: Iterable[Total], kind: str) -> int:
    """Return the sum of the entries of one type."""
    return sum(each.amount for each in totals if each.type == kind)


class Item(Wire, frozen=True):
    """An item that is sold; its id is its SKU."""

    id: Text
    title: str = ""
    price: int = 0
    image_url: str = ""


class Line(Wire, frozen=True):
    """A line of a checkout: an item and its quantity. A request's `parent_id` only causes a warning."""

    item: Item
    quantity: Quantity
    id: Text = ""
    totals: tuple[Total, ...] = ()
    parent_id: Any = None


class Address(Wire, frozen=True):
    """A postal address."""

    street_address: Text = ""
    extended_address: Text = ""
    address_locality: Text = ""
    address_region: Text = ""
    postal_code: Text = ""
    address_country: Text = ""
    first_name: Text = ""
    last_name: Text = ""
    full_name: Text = ""
    phone_number: Text = ""


class Destination(Address, frozen=True):
    """A shipping address with an id, by which a checkout can select it."""

    id: Text = ""

    @property
    def address(self) -> Address:
        """The address without its id."""
        return Address(**{name: getattr(self, name) for name in Address.__struct_fields__})


class Option(Wire, frozen=True):
    """A shipping option, with its price."""

    id: str
    title: str
    totals: tuple[Total, ...]


class Group(Wire, frozen=True):
    """A group of line items that ship together, with its shipping options and the selected one."""

    id: Text = ""
    line_item_ids: tuple[Text, ...] = ()
    options: tuple[Option, ...] = ()
    selected_option_id: Text | None = None


class Method(Wire, frozen=True):
    """A fulfillment method: its destinations, and the groups of line items that ship together."""

    type: Literal["shipping", "pickup"]
    id: Text = ""
    line_item_ids: tuple[Text, ...] = ()
    destinations: tuple[Destination, ...] = ()
    selected_destination_id: Text | None = None
    groups: tuple[Group, ...] = ()

    @property
    def selected(self) -> Destination | None:
        """The selected destination, if it is one of `destinations`."""
        return next((each for each in self.destinations if each.id == self.selected_destination_id), None)


class AvailableMethod(Wire, frozen=True):
    """A fulfillment method that is available for some line items, and from when."""

    type: str
    line_item_ids: tuple[str, ...]
    fulfillable_on: str


class Fulfillment(Wire, frozen=True):
    """A checkout's selected and available fulfillment methods."""

    methods: Annotated[tuple[Method, ...], msgspec.Meta(max_length=1)] = ()
    available_methods: tuple[AvailableMethod, ...] = ()


class Buyer(Wire, frozen=True):
    """The buyer, and the uses of their data that they agree to."""

    first_name: Text = ""
    last_name: Text = ""
    full_name: Text = msgspec.field(default="", name="fullName")
    email: Email = ""
    phone_number: Text = ""
    consent: dict[Text, bool] = {}


class Applied(Wire, frozen=True):
    """A discount that was applied, and its amount."""

    code: str
    title: str
    amount: int


class Discounts(Wire, frozen=True):
    """The discount codes that the buyer gave, and the resulting discounts."""

    codes: Annotated[tuple[Text, ...], msgspec.Meta(max_length=CODES_MAX)] = ()
    applied: tuple[Applied, ...] = ()


class Platform(Wire, frozen=True):
    """The capabilities of the shopping agent's platform."""

    supports_multi_group: bool = False


class Note(Wire, frozen=True):
    """A checkout message: an `error` that prevents completion, or a `warning` for the buyer."""

    type: str
    code: str
    path: str
    content: str
    severity: str = ""


class Link(Wire, frozen=True):
    """A link to a page of the shop, such as its terms or privacy policy."""

    type: Text
    url: Text
    title: Text = ""


class Confirmation(Wire, frozen=True):
    """The id and permalink of the order created from a checkout."""

    id: str
    permalink_url: str


class Asked(Wire, frozen=True):
    """A shopping agent's requested state of a checkout. Omitted members stay unchanged.

    Of `payment`, only an instrument's `billing_address` is read, for the tax of a checkout that ships nothing.
    `context` and `currency` are read only to warn of what the shop ignores.
    """

    line_items: Annotated[tuple[Line, ...], msgspec.Meta(max_length=LINES_MAX)] | None = None
    buyer: Buyer | None = None
    discounts: Discounts | None = None
    fulfillment: Fulfillment | None = None
    platform: Platform | None = None
    payment: Any = None
    context: Any = None
    currency: Any = None


class BilledInstrument(Wire, frozen=True):
    """The members of a payment instrument that tax depends on."""

    billing_address: Address | None = None
    selected: bool = False


class BilledPayment(Wire, frozen=True):
    """The `payment` of a request that creates or updates a checkout."""

    instruments: tuple[BilledInstrument, ...] = ()

    @property
    def address(self) -> Address | None:
        """The billing address of the selected instrument, or else of the first."""
        chosen = [each for each in self.instruments if each.selected] or self.instruments
        return chosen[0].billing_address if chosen else None


class Payment(msgspec.Struct, frozen=True, gc=False):
    """The buyer's stored payment instruments. Always empty, since the shop stores no credentials."""

    instruments: tuple[str, ...] = ()


class Checkout(Wire, frozen=True):
    """A checkout. Responses also have a `ucp` member, which is the same for all checkouts."""

    id: str
    line_items: tuple[Line, ...]
    status: str
    currency: str
    totals: tuple[Total, ...]
    links: list[Link]
    payment: Payment
    expires_at: str
    buyer: Buyer | None = None
    discounts: Discounts | None = None
    fulfillment: Fulfillment | None = None
    messages: tuple[Note, ...] = ()
    order: Confirmation | None = None


# Orders.


class Units(msgspec.Struct, frozen=True, gc=False):
    """A line's quantities: originally ordered, currently valid, and sent."""

    original: int
    total: int
    fulfilled: int = 0


class OrderLine(msgspec.Struct, frozen=True, gc=False):
    """A line of an order, with its fulfillment status."""

    id: str
    item: Item
    quantity: Units
    totals: tuple[Total, ...]
    status: str = "processing"


class Some(msgspec.Struct, frozen=True, gc=False):
    """A quantity of one line item."""

    id: Text
    quantity: Quantity


class Expectation(Wire, frozen=True):
    """A delivery expectation: which units will arrive where, and by which method."""

    id: str
    line_items: tuple[Some, ...]
    method_type: str
    destination: Address
    description: str


class Shipment(msgspec.Struct, frozen=True, gc=False):
    """The required members of an order's fulfillment event."""

    id: Text
    occurred_at: datetime
    type: Text
    line_items: tuple[Some, ...]


class Adjustment(msgspec.Struct, frozen=True, gc=False):
    """The required members of an order's adjustment, such as a refund."""

    id: Text
    type: Text
    occurred_at: datetime
    status: Literal["pending", "completed", "failed"]


class Progress(msgspec.Struct, frozen=True, gc=False):
    """The expectations and events of an order. Events are stored as received, including unknown members."""

    expectations: tuple[Expectation, ...]
    events: tuple[dict[str, Any], ...] = ()


class Order(msgspec.Struct, frozen=True, gc=False):
    """An order. Responses also have a `ucp` member, which is the same for all orders."""

    id: str
    checkout_id: str
    permalink_url: str
    line_items: tuple[OrderLine, ...]
    fulfillment: Progress
    currency: str
    totals: tuple[Total, ...]
    adjustments: tuple[dict[str, Any], ...] = ()


class AskedProgress(msgspec.Struct, frozen=True, gc=False):
    """The new list of an order's fulfillment events. Changed `expectations` only cause a warning."""

    events: Annotated[tuple[dict[str, Any], ...], msgspec.Meta(max_length=NOTES_MAX)] | None = None
    expectations: Any = None


class AskedOrder(msgspec.Struct, frozen=True, gc=False):
    """Changes to an order. The shop controls all other members: changed `line_items` or `totals` are refused."""

    fulfillment: AskedProgress | None = None
    adjustments: Annotated[tuple[dict[str, Any], ...], msgspec.Meta(max_length=NOTES_MAX)] | None = None
    line_items: Any = None
    totals: Any = None
