"""Tests of excused_app.py. Each is named after a rule, and one that ends in `_bug` must not be excused."""

import multiprocessing
import threading
import time

import app
import psycopg
import pytest
import redis

pytestmark = pytest.mark.tenfold_explore
rejected = pytest.mark.tenfold_explore(faults="lose-request")
errors = pytest.mark.tenfold_explore(faults="error")
held = pytest.mark.tenfold_explore(faults="race")


def test_injected_error():
    app.pay()


def test_injected_error_bug():
    try:
        app.pay()
    except redis.RedisError:
        assert app.plain.get("paid") is None


def test_injected_error_as_context_bug():
    app.claim_in_handler()


@errors
def test_injected_error_among_concurrent_calls():
    assert app.read_thrice_at_once().count(0) == 3


@errors
def test_injected_error_among_concurrent_calls_bug():
    assert app.read_thrice_at_once(redis.RedisError).count(0) == 3


def test_thread_ended():
    thread = threading.Thread(target=lambda: (app.pay(), done.append(1)))
    done = []
    thread.start()
    thread.join()
    assert done


def test_thread_ended_bug():
    thread = threading.Thread(target=app.count)
    thread.start()
    thread.join()
    assert app.plain.get("counted")


def in_child(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join()


@rejected
def test_process_ended():
    in_child(app.pay)
    assert app.plain.get("paid") == b"5"


@rejected
def test_process_ended_bug():
    in_child(app.pay_quietly)
    assert app.plain.get("paid") == b"5"


@errors
def test_process_ended_before_an_equal_request():
    in_child(app.take_and_pay)
    assert (app.plain.get("job"), app.plain.get("paid")) == (None, b"5")


@errors
def test_process_ended_before_an_equal_request_bug():
    in_child(app.take_quietly_and_pay)
    assert (app.plain.get("job"), app.plain.get("paid")) == (None, b"5")


def test_call_raised():
    app.claim_once()


def test_call_raised_after_refused_retry_bug():
    app.claim()


def test_call_raised_after_double_write_bug():
    app.plain.set("balance", 100)
    app.withdraw()


def test_call_raised_after_retried_pop_bug():
    app.plain.rpush("jobs", "mail")
    app.take_job()


def test_call_raised_after_retried_poll_bug():
    app.plain.rpush("jobs", "mail")
    app.wait_for_job()


def test_call_raised_after_catching():
    app.pay_and_crash()


def test_call_raised_bug():
    app.claim_carelessly()


def test_call_raised_later_bug():
    app.retrying.ping()
    if app.welcome([]) == 0:
        app.claim()
        app.claim()


def test_caught_by_test():
    with pytest.raises(Exception) as caught:
        app.pay()
        raise app.Taken
    assert caught.type is app.Taken


def test_caught_by_test_bug():
    with pytest.raises(redis.DataError) as _:
        app.plain.set("key", None)
    assert app.pay_or(400, lambda _: 500) == 400


def test_caught_by_test_and_retried_bug():
    try:
        app.pay()
    except redis.RedisError:
        app.pay()
    assert app.plain.get("paid") == b"5"


def collect_in_thread(work):
    problems = []

    def collect():
        try:
            work()
        except redis.RedisError as problem:
            problems.append(str(problem))

    thread = threading.Thread(target=collect)
    thread.start()
    thread.join()
    return problems


@rejected
def test_caught_by_test_in_thread():
    problems = collect_in_thread(app.pay)
    assert (app.plain.get("paid"), problems) == (b"5", [])


@rejected
def test_caught_by_test_in_thread_bug():
    problems = collect_in_thread(app.pay_quietly)
    assert (app.plain.get("paid"), problems) == (b"5", [])


def test_error_response():
    assert app.post() == 200


@rejected
def test_error_response_that_is_ignored():
    app.post()
    assert app.plain.get("paid") == b"5"


def test_error_response_bug():
    response = app.pay_or({"status": 200}, lambda _: {"status": 500})
    assert response["status"] == 200


def test_error_response_retried_bug():
    if app.post() != 200:
        app.post()
    assert app.plain.get("paid") == b"5"


def test_error_returned():
    assert app.pay_or({"error": None}, lambda error: {"error": f"failed: {error}"})["error"] is None


def test_error_returned_bug():
    assert app.pay_or({"error": None}, lambda _: {"error": "nothing was paid"})["error"] is None


@rejected
def test_refusal_returned():
    assert app.pay_or(True, lambda _: False)


def test_refusal_returned_bug():
    assert app.pay_or(True, lambda _: False)


def polls():
    """Like a loop that waits for something, this gives the following lines other steps in every run."""
    with open("runs", "ab") as runs:
        runs.write(b".")
        return range(runs.tell())


@rejected
def test_refusal_returned_as_nothing():
    for _ in polls():
        pass
    assert app.pay_or("receipt", lambda _: None)


@rejected
def test_refusal_returned_as_nothing_bug():
    for _ in polls():
        pass
    app.pay_quietly()
    assert app.plain.get("paid") == b"5"


def test_count_passed_on():
    app.plain.set("key", 1)
    assert app.forget() == 1


def test_count_passed_on_bug():
    assert app.welcome([]) == 1


@pytest.fixture
def database():
    with psycopg.connect(autocommit=True) as connection:
        connection.execute("CREATE TABLE orders (item int)")
        yield connection


def test_session_broken(database):
    app.insert_quietly(database)
    database.execute("SELECT 1")


def test_session_broken_bug(database):
    app.insert_twice_if_lost()
    database.execute("ALTER TABLE orders ADD PRIMARY KEY (item)")


def test_call_raised_after_repeated_transaction_bug(database):
    database.execute("ALTER TABLE orders ADD PRIMARY KEY (item)")
    app.register()


@errors
def test_call_raised_in_aborted_transaction(database):
    database.execute("BEGIN")
    app.insert_again(database, "orders")


@errors
def test_call_raised_in_next_transaction_bug(database):
    database.execute("BEGIN")
    database.execute("CREATE TABLE items (item int)")
    app.insert_again(database, "items", "ROLLBACK AND CHAIN")


@pytest.fixture
def enclosing(database):
    database.execute("BEGIN")
    database.execute("INSERT INTO orders VALUES (0)")
    return database


@rejected
def test_own_transaction_lost(enclosing):
    app.insert_quietly(enclosing)
    assert not enclosing.closed


@rejected
def test_own_transaction_lost_bug(database):
    app.insert_quietly(database)
    with psycopg.connect() as other:
        assert other.execute("SELECT * FROM orders").fetchall()


@pytest.fixture
def cleaned(database):
    yield database
    database.execute("DROP TABLE orders")


def test_teardown_failed(cleaned):
    app.insert_quietly(cleaned)
    app.plain.get("key")


@pytest.fixture
def checked():
    yield
    assert app.plain.get("paid") == b"5"


@rejected
def test_teardown_failed_bug(checked):
    app.pay_or("paid", lambda _: "paid")


def test_skipped():
    if app.post() != 200:
        pytest.skip("no server")


def test_skipped_bug():
    if app.post() != 200 and app.post() != 200:
        pytest.skip("no server")
    assert app.plain.get("paid") == b"5"


@held
def test_uncontested_hold():
    thread = threading.Thread(target=lambda: app.plain.get("job"))
    thread.start()
    thread.join()
    start = time.monotonic()
    app.enqueue()
    assert time.monotonic() - start < 0.95


@held
def test_uncontested_hold_bug():
    has_added = threading.Event()
    thread = threading.Thread(target=app.add, args=(has_added.set,))
    thread.start()
    has_added.wait(0.8)
    app.plain.incr("total")
    thread.join()
    assert app.plain.get("total") == b"2"


@held
def test_same_delay():
    start = time.monotonic()
    app.while_polling(app.enqueue)
    assert time.monotonic() - start < 2.5


@held
def test_same_delay_bug():
    app.add_in_turn()
    assert app.plain.get("total") == b"2"


def call_each(*functions):
    for function in functions:
        function()


def test_half_done():
    call_each(app.order)


def test_separate_calls():
    call_each(app.pay, app.enqueue)


def test_undone():
    app.order_or_undo()


@errors
def test_half_done_in_own_transaction(enclosing):
    app.sign_up_in_two_transactions(enclosing)


@errors
def test_half_done_without_savepoints(enclosing):
    app.sign_up(enclosing)


@errors
def test_undone_in_own_transaction(enclosing):
    app.sign_up_atomically(enclosing)
