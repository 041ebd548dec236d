"""The tests of `shop.py` that commit 8f1661e1 explored. Only the file's name keeps our own suite from running them."""

import shop


def test_count():
    shop.count()
    assert shop.connect().get("views") == b"1"


def test_notify():
    shop.notify()
    assert shop.connect().smembers("mails") == {b"ada"}


def test_deposit():
    shop.deposit()
    assert shop.connect().get("balance") == b"2"
