"""The reference of the Python API: an index, and a page for each topic.

A class that is listed here is covered by the promise of compatibility. The classes of the services also have methods
for Tenfold's own protocols. The methods for users are those that the class's blocking version offers too.
"""

import inspect
from collections.abc import Iterator
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from docs.generate.docstrings import Shared, describe_class, describe_function, public_members
from docs.generate.markdown import paragraph, table
from tenfold.client import generate
from tenfold.cluster.extensions import manifests

DOCS = Path(__file__).parents[1]


class Topic(NamedTuple):
    title: str
    introduction: str
    """The path of the page that explains the topic with examples, if there is one."""
    names_by_module: dict[str, str]
    """The modules below `tenfold`, each with names that are separated by spaces."""


def _topics_of_extensions() -> dict[str, Topic]:
    """Return a page for each extension's client. `python_api` in the manifest may replace any field of the default."""
    topics = {}
    for service in generate.find_services(generate.resolve_inheritance(generate.parse_classes())):
        if name := generate.extension_of(service):
            page = f"services/{name}"
            introduction = page if (DOCS / f"{page}.md").exists() else ""
            default = Topic(name.capitalize(), introduction, {service.module.removeprefix("tenfold."): service.name})
            topics[name] = default._replace(**manifests()[name].python_api)
    return topics


TOPICS = {
    "clients": Topic(
        "Clients",
        "services/python-client",
        {
            "client.client": "Client",
            "client.sync": "SyncClient",
            "client.core.deliveries": "Delivery",
            "cluster.errors": "TenfoldError NotFound",
        },
    ),
    "transactions": Topic("Transactions", "services/transactions", {"client.transaction": "Transaction"}),
    "clusters": Topic(
        "Local clusters",
        "guides/pytest",
        {
            "cluster.local.local_cluster": "LocalCluster",
            "client.sync_cluster": "SyncLocalCluster",
            "client.testing.cluster": "ClusterFixture",
        },
    ),
    "faults": Topic(
        "Faults",
        "guides/faults",
        {"cluster.local.local_faults": "LocalFaults", "cluster.faults.handles": "Injection Handle RuleHandle"},
    ),
    "workloads": Topic(
        "Workload files",
        "guides/simulator",
        {"experiment": "History Operation Model Register Counter Set simulate"},
    ),
    "keys": Topic(
        "Keys",
        "services/keys",
        {
            "client.kv": "Kv",
            "client.kv.results": "KvValue KvItem Page Get Put Delete Increment CompareAndSet CompareAndDelete "
            "Compare Condition BatchResult TransactionResult OpResult",
            "client.kv.scan": "Scan",
            "client.kv.watch": "Watch WatchEvent Change",
        },
    ),
    "locks": Topic(
        "Locks",
        "services/locks",
        {
            "client.lock": "Lock",
            "client.lock.arguments": "LockOptions",
            "client.lock.held": "Hold Held",
            "client.lock.session": "LockSession",
            "client.lock.inspection": "LockInfo Holder Waiter LockWatch LockChange",
        },
    ),
    "queues": Topic(
        "Queues",
        "services/queues",
        {
            "client.queue": "Queue",
            "client.queue.operations": "Message",
            "client.queue.consumer": "Consumer",
            "client.queue.state": "State",
            "client.queue.peek": "PeekedPage PeekedMessage",
        },
    ),
    "streams": Topic(
        "Streams",
        "services/streams",
        {
            "client.stream": "Stream",
            "cluster.formats.record_batches": "Record",
            "client.stream.metadata": "RecordPosition",
            "client.stream.consumer": "Consumer",
            "client.stream.topics": "Topic Partition GroupOffsets",
            "client.stream.windows": "tumbling hopping sliding session count total mean least greatest distinct top "
            "quantile combine Reducer",
            "client.stream.windowed": "Windowed Window",
            "client.stream.count_windowed": "CountWindowed CountWindow",
        },
    ),
    "blobs": Topic(
        "Blobs",
        "services/blobs",
        {
            "client.blob": "Blob",
            "client.blob.state": "Bucket Object Settings",
            "client.blob.events": "BlobEvent",
            "client.blob.file_objects": "Reader Writer",
            "client.blob.locations": "StoredFile",
        },
    ),
    "cache": Topic(
        "Cache", "services/cache", {"client.cache": "Cache", "client.cache.settings": "Settings Stats Command"}
    ),
    "access": Topic("Access control", "guides/access", {"client.access": "Access IssuedCredential CredentialInfo"}),
    **_topics_of_extensions(),
}

CONSTRUCTED_BY_USERS = frozenset({"Client", "SyncClient", "LocalCluster", "Put", "Increment", "CompareAndSet"})

CHOSEN_MEMBERS = {
    "ClusterFixture": ("client", "async_client", "faults"),
    "CountWindowed": ("results", "forget", "close"),
    "Hit": (),
    "Injection": (),
    "Reducer": ("named",),
    "SyncClient": ("from_directory", "start", "close", "transaction"),
    "SyncLocalCluster": (),
    "Windowed": ("results", "late", "forget", "close"),
}
"""The other members of these classes are internal, or are described with the asynchronous class."""


def pages() -> dict[str, Iterator[str]]:
    """Return the blocks of each page by its file name."""
    return {"python-api.md": _index()} | {f"python-{name}.md": _page(topic) for name, topic in TOPICS.items()}


def definitions(topic: Topic) -> Iterator[Any]:
    for module, names in topic.names_by_module.items():
        for name in names.split():
            yield getattr(import_module(f"tenfold.{module}"), name)


def _index() -> Iterator[str]:
    yield "# Python API"
    yield paragraph(
        """These pages come from the docstrings. [The Python client](../services/python-client.md) is the introduction,
        and [Error codes](errors.md) lists the exceptions. Import the clients, the local clusters, the exceptions
        and the classes that you pass to a call, such as `Put`, from `tenfold` itself,
        and the classes for workload files from `tenfold.experiment`."""
    )
    yield paragraph(
        """The signatures are those for asyncio. With `SyncClient` and `SyncLocalCluster`, leave out `await`, and write
        `with` and `for` instead of `async with` and `async for`."""
    )
    yield paragraph(
        """A signature leaves out the types that are listed at the top of its page, and a type that is simply that of
        the default, as in `reverse=False`. A function whose signature shows no result returns None."""
    )
    rows = []
    for name, topic in TOPICS.items():
        links = [f"[{item.__name__}](python-{name}.md#{item.__name__.lower()})" for item in definitions(topic)]
        rows.append((f"[{topic.title}](python-{name}.md)", ", ".join(links)))
    yield table(("page", "classes and functions"), rows)


def _page(topic: Topic) -> Iterator[str]:
    yield f"# {topic.title} in Python"
    examples = f", and the [examples](../{topic.introduction}.md)" if topic.introduction else ""
    yield f"See the [index of the API](python-api.md){examples}."
    members = {item: _members_for_users(item) for item in definitions(topic) if inspect.isclass(item)}
    functions = [item for item in definitions(topic) if item not in members]
    shared = Shared.of(definitions(topic), chain(functions, *(by_name.values() for by_name in members.values())))
    yield from shared.blocks()
    for definition in definitions(topic):
        if definition in members:
            has_constructor = definition.__name__ in CONSTRUCTED_BY_USERS
            yield from describe_class(definition, members[definition], shared, has_constructor=has_constructor)
        else:
            yield from describe_function(definition, shared)


def _members_for_users(owner: type) -> dict[str, Any]:
    offered = CHOSEN_MEMBERS.get(owner.__name__, dir(_blocking_version(owner) or owner))
    return {name: member for name, member in public_members(owner).items() if name in offered}


def _blocking_version(owner: type) -> type | None:
    """Return the class `SyncX` for a class `X`. It is in the same module, or in one for blocking classes."""
    blocking_modules = (f"tenfold.client.{name}" for name in ("sync", "sync_cluster", "sync_faults", "lock.sync"))
    for module in (owner.__module__, *blocking_modules):
        blocking_class: type | None = getattr(import_module(module), f"Sync{owner.__name__}", None)
        if blocking_class:
            return blocking_class
    return None
