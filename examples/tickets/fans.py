"""The test of the ticket shop: fans rush for the seats of one concert, and a check audits the sale.

python fans.py buy|check
"""

import json
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

FANS = 6
RETRY_S = 0.2

browser = build_opener(ProxyHandler({}))


def call(method: str, path: str) -> Any:
    """Return the shop's answer, or None for a conflict. Any other failure is retried."""
    while True:
        try:
            with browser.open(Request(os.environ["TENFOLD_EDGE_URL"] + path, method=method), timeout=30) as response:
                return json.load(response)
        except HTTPError as error:
            if error.code == HTTPStatus.CONFLICT:
                return None
            print(f"{method} {path}: {error}")
            time.sleep(float(error.headers.get("Retry-After", RETRY_S)))
        except (OSError, HTTPException) as error:
            print(f"{method} {path}: {error}")
            time.sleep(RETRY_S)


def buy_best_seat(fan: str) -> str:
    (event,) = call("GET", "/events?q=jazz")
    while free := call("GET", f"/seats?event={event}"):
        if call("POST", f"/orders?seat={free[0]}&buyer={fan}"):
            return f"{fan} got {free[0]}"
    return f"{fan} found the concert sold out"


def buy() -> None:
    with ThreadPoolExecutor(FANS) as pool:
        print(*pool.map(buy_best_seat, [f"fan-{number}" for number in range(1, FANS + 1)]), sep="\n")


def wait_for_charges() -> Counter[tuple[str, str]]:
    """Wait until the payment queue is empty, and return the number of charges by seat and buyer."""
    import boto3

    payments = boto3.resource("sqs").get_queue_by_name(QueueName="payments")
    while any(int(payments.attributes[f"ApproximateNumberOfMessages{state}"]) for state in ("", "NotVisible")):
        time.sleep(RETRY_S)
        payments.reload()
    charges = boto3.resource("dynamodb").Table("charges").scan(ConsistentRead=True)["Items"]
    return Counter((charge["seat"], charge["buyer"]) for charge in charges)


def check() -> None:
    charges = wait_for_charges()
    tickets = sorted((seat, buyer) for seat, buyer in call("GET", "/tickets"))
    problems = []
    for seat, buyer in sorted({*tickets, *charges}):
        if charges[seat, buyer] > 1:
            problems.append(f"The card of {buyer} was charged {charges[seat, buyer]} times for {seat}.")
            problems.append("  Likely cause: a retry repeated the payment, which has no idempotency key.")
        elif not charges[seat, buyer] or (seat, buyer) not in tickets:
            problems.append(f"{buyer} has either a ticket or a charge for {seat}, but not both.")
    # The worst problem comes last, because a report is headed with the check's last message.
    for seat, count in Counter(seat for seat, _ in tickets).items():
        if count > 1:
            buyers = " and to ".join(buyer for sold, buyer in tickets if sold == seat)
            times = "twice" if count == 2 else f"{count} times"
            problems.append(f"Seat {seat} was sold {times}: to {buyers}.")
            problems.append("  Likely cause: one sale was written after its hold on the seat had expired.")
    if problems:
        sys.exit("\n".join(["Invariant broken: no seat is sold twice, and no card is charged twice.", *problems]))
    if not tickets:
        sys.exit("No ticket was sold.")
    print(f"Invariant holds: {len(tickets)} seats were each sold once and paid once.")


if __name__ == "__main__":
    {"buy": buy, "check": check}[sys.argv[1]]()
