"""The nine tables (clause 1.3). Money is in cents, and taxes and discounts are in basis points."""

from datetime import datetime

from msgspec import Struct

from ropewalk import App

app = App("wholesale")

DISTRICTS = range(1, 11)


class Warehouse(Struct):
    id: int
    name: str
    address: str
    tax: int
    paid: int


class District(Struct):
    warehouse: int
    id: int
    name: str
    address: str
    tax: int
    paid: int
    next_order: int


class Customer(Struct):
    warehouse: int
    district: int
    id: int
    first: str
    middle: str
    last: str
    address: str
    phone: str
    since: datetime
    has_bad_credit: bool
    credit_limit: int
    discount: int
    balance: int
    paid: int
    payments: int
    deliveries: int
    data: str


class History(Struct):
    """A customer's payment, which another warehouse may have received."""

    customer_warehouse: int
    customer_district: int
    customer: int
    number: int
    warehouse: int
    district: int
    made: datetime
    amount: int
    data: str


class Order(Struct):
    warehouse: int
    district: int
    id: int
    customer: int
    entered: datetime
    line_count: int
    is_local: bool
    carrier: int | None = None


class NewOrder(Struct):
    """An order that waits for its delivery."""

    warehouse: int
    district: int
    id: int


class OrderLine(Struct):
    warehouse: int
    district: int
    order_id: int
    number: int
    item: int
    supplier: int
    quantity: int
    amount: int
    district_info: str
    delivered: datetime | None = None


class Item(Struct):
    id: int
    image: int
    name: str
    price: int
    data: str


class Stock(Struct):
    """An item in a warehouse. `district_info` has 24 characters for each district."""

    warehouse: int
    item: int
    quantity: int
    district_info: str
    data: str
    sold: int = 0
    orders: int = 0
    remote_orders: int = 0


warehouses = app.table(Warehouse)
districts = app.table(District, key=("warehouse", "id"))
customers = app.table(Customer, key=("warehouse", "district", "id"))
history = app.table(History, key=("customer_warehouse", "customer_district", "customer", "number"))
orders = app.table(Order, key=("warehouse", "district", "id"))
new_orders = app.table(NewOrder, key=("warehouse", "district", "id"))
order_lines = app.table(OrderLine, key=("warehouse", "district", "order_id", "number"))
items = app.table(Item, replicated=True)
stocks = app.table(Stock, key=("warehouse", "item"))

by_last_name = customers.index("warehouse", "district", "last", order="first")
by_customer = orders.index("warehouse", "district", "customer", order="-id")
