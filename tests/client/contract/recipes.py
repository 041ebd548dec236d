"""Ways to iterate over a consumer of ITEMS. Each recipe passes the items that it gets to `process`."""

from collections import deque
from concurrent.futures import Executor, Future
from contextlib import suppress
from itertools import chain, dropwhile, groupby, islice, pairwise, takewhile, tee, zip_longest

ITEMS = [b"a", b"b", b"c", b"d", b"e", b"f"]
ROUNDS = 2 * len(ITEMS)
"""Ends a recipe that would repeat items for ever."""


def value_of(item):
    return item.body if hasattr(item, "body") else item.value


def forwarded(items):
    for item in items:  # noqa: UP028 - `yield from` has its own recipe.
        yield item


class InlineExecutor(Executor):
    """Has the `map` of the real executors, without threads that virtual time does not know."""

    def submit(self, function, /, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future


# Recipes that get each item once


def zipped_consumer(consumer, process):
    for pair in islice(zip(consumer, consumer, strict=False), ROUNDS):
        process(*pair)


def grouper(consumer, process):
    for group in islice(zip_longest(*[iter(consumer)] * 4), ROUNDS):
        process(*group)


def chained_after_a_peek(consumer, process):
    items = iter(consumer)
    process(*chain([next(items)], items))


def next_in_the_body(consumer, process):
    items = iter(consumer)
    for item in items:
        process(item, next(items), next(consumer))


def slices_of_one_chain(consumer, process):
    items = chain(consumer)
    while batch := list(islice(items, 4)):
        process(*batch)


def teed(consumer, process):
    first, second = tee(consumer)
    process(*(item for item, same in zip(first, second, strict=True) if item is same))


def overlapping_pairs(consumer, process):
    process(*(item for item, _ in pairwise(chain(consumer, [None]))))


def grouped(consumer, process):
    for _, group in groupby(consumer, lambda item: value_of(item) < b"c"):
        process(*group)


def filtered(consumer, process):
    process(*takewhile(bool, dropwhile(lambda _: False, consumer)))


def sentinel(consumer, process):
    process(*iter(lambda: next(consumer, None), None))


def executor_map(consumer, process):
    list(InlineExecutor().map(process, consumer))


# Recipes that stop after two items. The consumer cannot tell that from a failure inside the wrapper.


def listed_slice(consumer, process):
    process(*list(islice(consumer, 2)))


def loop_over_a_slice(consumer, process):
    for item in islice(consumer, 2):
        process(item)


def comprehension_over_a_slice(consumer, process):
    [process(item) for item in islice(consumer, 2)]


def slice_of_a_generator(consumer, process):
    for item in islice(forwarded(consumer), 2):
        process(item)


def slice_of_an_expression(consumer, process):
    deque(islice((process(item) for item in consumer), 2))


def zipped_with_a_range(consumer, process):
    for _, item in zip(range(2), consumer, strict=False):
        process(item)


def comprehension_over_a_zip(consumer, process):
    [process(item) for _, item in zip(range(2), consumer, strict=False)]


def generator_that_returns(consumer, process):
    def take(count):
        for number, item in enumerate(consumer, 1):
            yield item
            if number == count:
                return

    process(*take(2))


def generator_that_breaks(consumer, process):
    def take():
        for item in consumer:
            yield item
            if value_of(item) == ITEMS[1]:
                break

    for item in take():
        process(item)


def next_of_iter(consumer, process):
    process(next(consumer), next(iter(consumer)))


def function_that_returns(consumer, process):
    def take(count):
        items = iter(consumer)
        return [next(items) for _ in range(count)]

    process(*take(2))


def taken_while(consumer, process):
    for _ in takewhile(lambda item: process(item) or value_of(item) != ITEMS[1], consumer):
        pass


# Loops that fail


def plain(consumer, process):
    for item in consumer:
        process(item)


def enumerated(consumer, process):
    for _, item in enumerate(consumer):
        process(item)


def through_a_generator(consumer, process):
    for item in forwarded(consumer):
        process(item)


def inside_a_generator(consumer, process):
    def results():
        for item in consumer:
            yield process(item)

    list(results())


def comprehension(consumer, process):
    [process(item) for item in consumer]


def with_cleanup(consumer, process):
    for item in chain(consumer):
        with suppress(KeyError):
            process(item)


def through_a_class(consumer, process):
    class Wrapper:
        def __init__(self):
            self.items = iter(consumer)

        def __iter__(self):
            return self

        def __next__(self):
            return next(self.items)

    for item in Wrapper():
        process(item)


def wrapper_as_an_argument(consumer, process):
    def run(numbered):
        for _, item in numbered:
            process(item)

    run(enumerate(consumer))


def expression_in_a_variable(consumer, process):
    items = (item for item in consumer)
    for item in items:
        process(item)


def through_yield_from(consumer, process):
    def source():
        yield from consumer

    for item in source():
        process(item)


def next_of_a_variable(consumer, process):
    items = iter(consumer)
    while item := next(items, None):
        process(item)


COMPLETE = [
    zipped_consumer,
    grouper,
    chained_after_a_peek,
    next_in_the_body,
    slices_of_one_chain,
    teed,
    overlapping_pairs,
    grouped,
    filtered,
    sentinel,
    executor_map,
]
STOPPING_EARLY = [
    listed_slice,
    loop_over_a_slice,
    comprehension_over_a_slice,
    slice_of_a_generator,
    slice_of_an_expression,
    zipped_with_a_range,
    comprehension_over_a_zip,
    generator_that_returns,
    generator_that_breaks,
    next_of_iter,
    function_that_returns,
    taken_while,
]
STATEMENTS = [
    plain,
    enumerated,
    loop_over_a_slice,
    through_a_generator,
    inside_a_generator,
    comprehension,
    with_cleanup,
    through_a_class,
    wrapper_as_an_argument,
    expression_in_a_variable,
    through_yield_from,
    next_of_a_variable,
]
