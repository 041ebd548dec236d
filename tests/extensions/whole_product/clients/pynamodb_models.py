"""PynamoDB's models: optimistic locking, indexes, batches, transactions and a TTL attribute."""

import time
from datetime import timedelta

from pynamodb.attributes import MapAttribute, NumberAttribute, TTLAttribute, UnicodeAttribute, VersionAttribute
from pynamodb.connection import Connection
from pynamodb.exceptions import PutError, TransactWriteError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite


class ByState(GlobalSecondaryIndex):
    class Meta:
        index_name = "by-state"
        projection = AllProjection()

    state = UnicodeAttribute(hash_key=True)
    price = NumberAttribute(range_key=True)


class Address(MapAttribute):
    street = UnicodeAttribute()


class Ticket(Model):
    class Meta:
        table_name = "tickets"
        billing_mode = "PAY_PER_REQUEST"

    owner = UnicodeAttribute(hash_key=True)
    number = NumberAttribute(range_key=True)
    state = UnicodeAttribute(default="open")
    price = NumberAttribute(default=0)
    address = Address(null=True)
    expires = TTLAttribute(null=True)
    version = VersionAttribute()
    by_state = ByState()


def sold_prices():
    return [ticket.price for ticket in Ticket.by_state.query("sold", Ticket.price > 10)]


def before():
    Ticket.create_table(wait=True)  # this also enables the TTL
    first = Ticket("ann", 1, price=9, address=Address(street="High Street"), expires=timedelta(days=1))
    first.save()
    stale_copy = Ticket.get("ann", 1)
    first.update(actions=[Ticket.price.add(5), Ticket.state.set("sold"), Ticket.address.street.set("Low Street")])
    assert (first.price, first.version) == (14, 2)
    try:
        stale_copy.save()
    except PutError as error:
        assert error.cause_response_code == "ConditionalCheckFailedException"
    else:
        raise AssertionError("an older version has overwritten a newer one")
    with Ticket.batch_write() as batch:
        for number in range(2, 40):
            batch.save(Ticket("ann", number, price=number, state="sold" if number % 2 else "open"))
    while len(sold_prices()) < 16:
        time.sleep(0.05)
    with TransactWrite(connection=Connection()) as transaction:
        transaction.update(Ticket.get("ann", 2), actions=[Ticket.price.set(0)])
        transaction.save(Ticket("bob", 1, price=2))
    Ticket("ann", 3).delete(condition=Ticket.price == 3, add_version_condition=False)


def after():
    with TransactGet(connection=Connection()) as transaction:
        futures = transaction.get(Ticket, "ann", 2), transaction.get(Ticket, "bob", 1)
    assert [future.get().price for future in futures] == [0, 2]
    try:
        with TransactWrite(connection=Connection()) as transaction:
            transaction.delete(Ticket.get("ann", 2), condition=Ticket.price > 0)
            transaction.save(Ticket("bob", 2))
    except TransactWriteError as error:
        assert [reason and reason.code for reason in error.cancellation_reasons] == ["ConditionalCheckFailed", None]
    else:
        raise AssertionError("a transaction with a false condition was committed")
    later_tickets = Ticket.query(
        "ann", Ticket.number > 30, filter_condition=Ticket.state == "open", scan_index_forward=False
    )
    assert [ticket.number for ticket in later_tickets] == [38, 36, 34, 32]
    assert (Ticket.count(), sold_prices()) == (39, [*range(11, 14, 2), 14, *range(15, 40, 2)])
    assert Ticket.get("ann", 1).address.street == "Low Street"
    Ticket.delete_table()
