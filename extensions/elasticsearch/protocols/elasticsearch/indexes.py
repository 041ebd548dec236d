"""The catalog of indexes and aliases: their definitions, where their documents are, and what a name refers to.

A *definition* is the JSON object with an Elasticsearch index's settings and mappings, or with an alias's indexes. It is
stored in the *home shard*, the one that the name hashes to. Besides its name, an index has a *number*, which is never
reused. An index has its documents in `number_of_shards` consecutive shards, beginning with its home shard.

Each node caches what a name refers to, for at most `NAME_CACHE_EXPIRY_S`.
Invariant: dropping an index or changing an alias returns only when no node can still use the old meaning of the name.

An expression selects indexes: it is a comma-separated list of names, aliases and patterns, such as `a,logs-*`.
"""

import asyncio
import re
from collections.abc import Iterable, Mapping
from functools import cached_property, partial
from hashlib import blake2b

import msgspec

from tenfold.client.core.metadata_cache import MetadataCache
from tenfold.cluster.access.grants import Right
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ring.ring import shard_of
from tenfold.extensions.elasticsearch.protocols.elasticsearch import access
from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import Call
from tenfold.extensions.elasticsearch.protocols.elasticsearch.errors import (
    not_found_error,
    retryable_error,
    summarize_shards,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.mappings import (
    check_additions,
    check_analyzer_names,
    check_scoring_options,
    display_properties,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.settings import (
    WRITE_BLOCKS,
    check_analysis,
    display_settings,
    optional_settings,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.template_store import (
    TemplateStore,
    matching_layers,
    merge_layers,
)
from tenfold.extensions.search.client import LEASE_S, Search
from tenfold.extensions.search.engine.definitions import empty_mapping
from tenfold.extensions.search.engine.errors import ElasticsearchError, request_error
from tenfold.extensions.search.engine.fields import DOC_COUNT, Field, parse_fields
from tenfold.extensions.search.engine.leases import CLOCK_DRIFT
from tenfold.extensions.search.engine.messages import Json, JsonObject
from tenfold.extensions.search.engine.validation import select_by_wildcard
from tenfold.node.protocols.endpoints.ids import UUID_BYTES, base64_uuid
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOutcome, SearchQuery

NAME = re.compile(r"(?!\.\.?$)(?![_+-])[^\\/*?\"<>| ,#:]+")
"""The characters of a valid name (see `NAME_RULE`). The names `.` and `..` are not allowed either."""
NAME_BYTES_MAX = 255
NAME_RULE = f'has at most {NAME_BYTES_MAX} bytes, none of \\/*?"<>|,#: or spaces, and no _, - or + at its start'
INDEX_SHARDS_MAX = 1024  # as in Elasticsearch
NAME_CACHE_EXPIRY_S = LEASE_S * CLOCK_DRIFT
"""After this long, no node still has a cached meaning of a name."""

Definitions = dict[str, JsonObject]
"""The definitions of indexes and aliases by name. That of an alias is `{"alias": {index name: options}}`."""


class Index:
    """An index as it was defined when it was looked up. See extensions/search/engine/definitions.py.

    The constructor raises ElasticsearchError unless the current request may use the index.
    """

    def __init__(self, name: str, definition: JsonObject, search: Search) -> None:
        access.require_access(name)
        self.name = name
        self.definition = definition
        self.number: int = definition["number"]
        self.version: int = definition["version"]
        self.primary_term: int = definition.get("primary_term", 1)
        """That of all its documents. Only a restore changes it, because sequence numbers survive a failover."""
        self.shard_count: int = min(definition["shards"], search.shards)
        self.home_shard = search.home_shard(name)
        # Shards are numbered from 1, and the list wraps around after the last one.
        self.shards = [1 + (self.home_shard - 1 + offset) % search.shards for offset in range(self.shard_count)]

    def shard_for(self, document_id: str) -> int:
        """Return the shard of the cluster that stores a document."""
        return self.shards[shard_of(document_id.encode(), self.shard_count) - 1]  # `shard_of` counts from 1

    @property
    def is_closed(self) -> bool:
        return bool(self.definition.get("closed"))

    @property
    def state(self) -> str:
        """Either "open" or "close", as Elasticsearch spells them."""
        return "close" if self.is_closed else "open"

    def require_open(self) -> None:
        """Raise ElasticsearchError if the index is closed."""
        if self.is_closed:
            raise request_error(f"index [{self.name}] is closed", "index_closed_exception")

    def require_unblocked(self, blocks: Iterable[str]) -> None:
        """Raise ElasticsearchError if one of `blocks`, which are settings such as `index.blocks.write`, is true."""
        for block in blocks:
            if self.definition.get(block):
                raise request_error(f"index [{self.name}] blocked by: [{block}]", "cluster_block_exception", 403)

    @cached_property
    def fields(self) -> dict[str, Field]:
        """The mapped fields, including subfields, by dotted path."""
        return parse_fields(self.definition)

    @cached_property
    def lenient_fields(self) -> list[Field]:
        """The fields with `ignore_malformed`."""
        return [
            self.fields[path] for path, stored in self.definition["fields"].items() if stored.get("ignore_malformed")
        ]

    @property
    def uuid(self) -> str:
        """The number of the index, in the form of Elasticsearch's ids."""
        return base64_uuid(blake2b(str(self.number).encode(), digest_size=UUID_BYTES).digest())

    @property
    def settings(self) -> JsonObject:
        """The settings as Elasticsearch shows them."""
        refresh_s = self.definition["refresh_s"]
        default_interval = f"{round(refresh_s * 1000)}ms" if refresh_s >= 0 else "-1"
        optional = {key: self.definition[key] for key in ("analysis", "max_ngram_diff") if key in self.definition}
        return dict(display_settings(optional | optional_settings(self.definition))) | {
            "number_of_shards": str(self.definition["shards"]),
            "number_of_replicas": str(self.definition.get("replicas", 1)),
            "refresh_interval": self.definition.get("refresh_interval", default_interval),
            "provided_name": self.name,
            "uuid": self.uuid,
        }

    @property
    def mappings(self) -> JsonObject:
        """The mappings as Elasticsearch shows them."""
        mappings = {}
        if self.definition["dynamic"] != "true":
            mappings["dynamic"] = self.definition["dynamic"]
        mappings |= {
            key: self.definition[key]
            for key in ("_meta", "dynamic_templates", "date_detection")
            if key in self.definition
        }
        properties = display_properties(self.definition["properties"])
        if properties.get(DOC_COUNT) == {"type": "long"}:
            del properties[DOC_COUNT]
        return mappings | ({"properties": properties} if properties else {})


class IndexCatalog:
    """Reads and changes the catalog."""

    def __init__(self, search: Search, templates: TemplateStore) -> None:
        self._templates = templates
        self._search = search
        self._name_cache = MetadataCache(self._select_cacheable, LEASE_S, search._context)

    async def query_shard(self, shard: int, **query: Json) -> Json:
        """Run the SearchQuery with these fields on a shard's leader. Raises an error that clients may retry."""
        try:
            return await self._search.ask(shard, **query)
        except TenfoldError as failure:
            raise retryable_error(failure) from None

    # Lookups

    async def get(self, name: str, *, for_write: bool = False, create: bool = False) -> Index:
        """Return the single index that a name or an alias refers to, for reads and writes by ID.

        With `for_write`, an alias means its write index, and a write block is an error. With `create`, a missing index
        is created. Raises ElasticsearchError, also for a closed index.
        """
        catalog = await self._lookup(name)
        members = _member_indexes(name, catalog)
        if for_write and members and is_alias(name, catalog):
            options_by_member = {member: catalog[name]["alias"][member] for member in members}
            members = [_choose_write_index(name, options_by_member)]
        if len(members) > 1:
            raise request_error(f"alias [{name}] has several indexes: name one of them")
        if members:
            (index_name,) = members
            index = Index(index_name, catalog[index_name], self._search)
            index.require_open()
            index.require_unblocked(WRITE_BLOCKS if for_write else ())
            return index
        if not create:
            raise not_found_error(name)
        index, _ = await self.create(name, {})
        index.require_unblocked(WRITE_BLOCKS)  # a template may set one
        return index

    async def read_catalog(self) -> Definitions:
        """Return the definitions that the current request may see, sorted by name. This asks every shard."""
        shards = range(1, self._search.shards + 1)
        by_shard = await asyncio.gather(*(self.query_shard(shard, kind=SearchQuery.INDEXES) for shard in shards))
        return dict(
            sorted((name, definition) for rows in by_shard for name, definition in rows if access.is_visible(name))
        )

    async def aliases_by_index(self) -> dict[str, JsonObject]:
        """Return the aliases of each index, with their options."""
        catalog = await self.read_catalog()
        aliases: dict[str, JsonObject] = {name: {} for name in catalog if not is_alias(name, catalog)}
        for alias, definition in catalog.items():
            for index, options in definition.get("alias", {}).items():
                if index in aliases:
                    aliases[index][alias] = options
        return aliases

    async def select(self, expression: str, *, lenient: bool = False, allow_none: bool = True) -> list[Index]:
        """Return the indexes that an expression such as `a,logs-*` selects. Raises ElasticsearchError.

        `lenient` skips a name that does not exist. `allow_none` accepts a pattern or a result without indexes.
        """
        catalog: Definitions = {}
        if _is_pattern(expression):
            catalog = await self.read_catalog()
        else:
            for name in dict.fromkeys(expression.split(",")):
                catalog |= await self._lookup(name)
        names = resolve_expression(expression, catalog, lenient=lenient, allow_none=allow_none)
        return [Index(name, catalog[name], self._search) for name in names]

    async def select_for_call(self, call: Call) -> list[Index]:
        """Return the indexes that the path and the parameters of a request select."""
        lenient = call.params.get("ignore_unavailable", False)
        allow_none = call.params.get("allow_no_indices", True)
        return await self.select(call.index_expression, lenient=lenient, allow_none=allow_none)

    async def select_for_search(self, call: Call) -> list[Index]:
        """Return the indexes that a search request selects.

        A closed index is left out if only a pattern selects it, or if the request has `ignore_unavailable`.
        """
        names = call.index_expression.split(",")
        ignores_unavailable = call.params.get("ignore_unavailable", False)
        has_pattern = _is_pattern(call.index_expression)

        def is_skipped(index: Index) -> bool:
            is_selected_by_pattern = has_pattern and index.name not in names
            return index.is_closed and (ignores_unavailable or is_selected_by_pattern)

        indexes = [index for index in await self.select_for_call(call) if not is_skipped(index)]
        if not indexes and not call.params.get("allow_no_indices", True):
            raise not_found_error(call.index_expression)
        return indexes

    def cached(self, expression: str) -> list[Index] | None:
        """Return what an expression selected a moment ago, or None. This saves a lookup between frequent searches.

        The result is None if the expression is not cached yet, is a pattern or selects a closed index. It is also None
        for a request with a named credential, because the cache bypasses the check of its rights.

        The cache is used only under a read lease from the leader of the first index's home shard.
        """
        indexes = None if access.is_restricted() else self._name_cache.peek_or_prefetch(expression)
        if not indexes or any(index.is_closed for index in indexes):
            return None
        has_lease = self._search.leased_position(indexes[0].home_shard, indexes[0].number)
        return indexes if has_lease else None

    async def _select_cacheable(self, expression: str) -> list[Index]:
        """Load an entry of the cache. It is empty after an error and for a pattern, which a new index could match."""
        if _is_pattern(expression):
            return []
        try:
            return await self.select(expression)
        except ElasticsearchError:
            return []

    async def _read_definition(self, name: str) -> JsonObject | None:
        """Return the definition of an index or an alias from its home shard, or None if there is none."""
        if not name:  # a query without a name would list the whole shard
            return None
        rows = await self.query_shard(self._search.home_shard(name), kind=SearchQuery.INDEXES, name=name)
        definitions: Definitions = dict(rows)
        return definitions.get(name)

    async def _lookup(self, name: str) -> Definitions:
        """Return the definition of an index, or the definitions of an alias and of its indexes.

        The result is empty for an unknown name. Raises ElasticsearchError unless the current request may use the name.
        """
        access.require_access(name)
        definition = await self._read_definition(name)
        if not definition:
            return {}
        catalog = {name: definition}
        if members := list(definition.get("alias", ())):
            definitions = await asyncio.gather(*map(self._read_definition, members))
            catalog |= {member: stored for member, stored in zip(members, definitions, strict=True) if stored}
        return catalog

    # Changes

    async def create(self, name: str, request: JsonObject) -> tuple[Index, bool]:
        """Create an index unless it exists. Return the index and whether it is new.

        `request` has its `settings`, `mappings` and `aliases`, which override those of the matching templates.
        """
        if not is_valid_name(name) or name != name.lower():
            reason = f"Invalid index name [{name}]: a name is in lower case, {NAME_RULE}"
            raise request_error(reason, "invalid_index_name_exception")
        check_scoring_options(request.get("mappings") or {})
        definition, aliases = merge_layers([*matching_layers(name, await self._templates.read_all()), request])
        aliases = {alias.replace("{index}", name): options for alias, options in aliases.items()}
        await self.check_definition(definition)
        await self._check_new_aliases(name, aliases)
        outcome = await self._run_on_home_shard(SearchOp.MAKE, name, definition, self._search.home_shard(name))
        stored = msgspec.json.decode(outcome.source)
        if "alias" in stored:
            raise request_error(f"an alias has the name [{name}]", "invalid_index_name_exception")
        is_new = outcome.kind != SearchOutcome.CONFLICT
        if is_new:
            for alias, options in aliases.items():
                await self.update_alias(alias, {name: options})
        return Index(name, stored, self._search), is_new

    async def check_definition(self, definition: JsonObject) -> None:
        """Raise ElasticsearchError unless this cluster can have an index with these settings and mappings."""
        # A cluster of one shard, as in an exploration, keeps all shards of an index in that one.
        shards_max = self._search.shards if self._search.shards > 1 else INDEX_SHARDS_MAX
        if definition["shards"] > shards_max:
            reason = ", the shards of this cluster" if self._search.shards > 1 else ""
            raise request_error(f"number_of_shards is {definition['shards']}, must be 1 to {shards_max}{reason}")
        if definition.keys() & {"analysis", "dynamic_templates"}:
            await asyncio.to_thread(check_analysis, definition)
        check_analyzer_names(definition, definition)
        check_additions(definition | empty_mapping(), definition["properties"])

    async def _check_new_aliases(self, index_name: str, aliases: Mapping[str, JsonObject]) -> None:
        """Raise ElasticsearchError unless an index that is about to be created can be added to these aliases."""
        for alias, options in aliases.items():
            catalog = await self._lookup(alias)
            check_alias_name(alias, catalog | {index_name: {}})  # the new index's own name counts as taken
            current_members = catalog.get(alias, {}).get("alias", {})
            self.check_alias_members(alias, current_members | {index_name: options})

    def check_alias_members(self, alias: str, members: Mapping[str, JsonObject | None]) -> None:
        """Raise ElasticsearchError if an alias cannot have these indexes. Those that map to None do not count."""
        write_indexes = [name for name, options in members.items() if options and options["is_write_index"]]
        if len(write_indexes) > 1:
            raise request_error(f"alias [{alias}] has more than one write index {write_indexes}")

    async def configure(self, index: Index, changes: Mapping[str, Json]) -> None:
        """Replace entries of an index's definition, and send the new definition to the index's shards at once."""
        outcome = await self._run_on_home_shard(SearchOp.CONFIGURE, index.name, changes, index.number)
        if outcome.kind == SearchOutcome.GONE:
            raise not_found_error(index.name)
        changed = Index(index.name, msgspec.json.decode(outcome.source), self._search)
        await asyncio.gather(*(self.send_definition(changed, shard) for shard in changed.shards))

    async def send_definition(self, index: Index, shard: int) -> None:
        """Update a shard's copy of the index's definition."""
        source = msgspec.json.encode(index.definition)
        op = SearchOp(kind=SearchOp.LEARN, index=index.number, mapping=index.version, source=source)
        await self._search.run(shard, [op])

    async def extend_mapping(self, index: Index, properties: JsonObject) -> Index:
        """Add fields to the mapping, and return the index with them.

        Raises ElasticsearchError if a field conflicts with the mapping or the index is gone. Unlike `configure`, this
        does not send the new definition to the index's shards.
        """
        outcome = await self._run_on_home_shard(SearchOp.MAP, index.name, properties)
        if outcome.kind == SearchOutcome.CONFLICT:
            raise request_error(outcome.source.decode())
        if outcome.kind == SearchOutcome.GONE:
            raise not_found_error(index.name)
        return Index(index.name, msgspec.json.decode(outcome.source), self._search)

    async def update_alias(self, name: str, members: Mapping[str, JsonObject | None]) -> None:
        """Atomically change the indexes of an alias, and wait until no node has the old ones cached.

        `members` maps each index that is added to its options, and each index that is removed to None.
        """
        for member in members:
            access.require_access(member)
        outcome = await self._run_on_home_shard(SearchOp.ALIAS, name, members)
        if outcome.kind == SearchOutcome.CONFLICT:
            raise request_error(f"an index has the name [{name}]", "invalid_alias_name_exception")
        await asyncio.sleep(NAME_CACHE_EXPIRY_S)  # until no node has the old meaning of the name cached

    async def delete(self, index: Index) -> None:
        """Remove an index from all its aliases, including those that the current request cannot see, and drop it."""
        with access.as_owner():
            catalog = await self.read_catalog()
            for name in catalog:
                if index.name in alias_members(name, catalog):
                    await self.update_alias(name, {index.name: None})
        await self._drop(index)

    async def _drop(self, index: Index) -> None:
        """Delete an index: first its name, so that no document is reachable after an interruption, then its data."""
        await self._run_on_home_shard(SearchOp.DROP, index.name, None, index.number)
        # FORGET deletes one batch of documents, and returns UPDATED if there may be more.
        purge = [SearchOp(kind=SearchOp.FORGET, index=index.number)]
        for shard in index.shards:
            has_more = True
            while has_more:
                (outcome,) = await self._search.run(shard, purge)
                has_more = outcome.kind == SearchOutcome.UPDATED
        await asyncio.sleep(NAME_CACHE_EXPIRY_S)  # until no node has the old meaning of the name cached

    async def refresh(self, indexes: Iterable[Index]) -> JsonObject:
        """Make all earlier writes to the indexes searchable, and return the `_shards` summary.

        A shard that fails is only reported in the summary, unless all fail, which raises ElasticsearchError.
        """
        refresh = partial(self._search.ask, kind=SearchQuery.REFRESH)
        refreshes = (refresh(shard, index=index.number) for index in indexes for shard in index.shards)
        return summarize_shards(await asyncio.gather(*refreshes, return_exceptions=True))

    async def _run_on_home_shard(
        self, kind: SearchOp.Kind.ValueType, name: str, argument: Json, index: int = 0
    ) -> SearchOutcome:
        """Run one operation on the home shard of a name, with `argument` as JSON in its `source`.

        `index` is the number of the index. For MAKE, which creates one, it is the number of the home shard. For MAP
        and ALIAS it is left at 0. Raises ElasticsearchError unless the current request may write to `name`.
        """
        access.require_access(name, Right.WRITE)
        op = SearchOp(kind=kind, name=name, index=index, source=msgspec.json.encode(argument))
        (outcome,) = await self._search.run(self._search.home_shard(name), [op])
        return outcome


def resolve_expression(
    expression: str, catalog: Mapping[str, Json], *, lenient: bool = False, allow_none: bool = True
) -> list[str]:
    """Return the names of the indexes that an expression such as `a,logs-*,-logs-old` selects.

    `catalog` has the definitions by name. `lenient` skips a name that does not exist, and
    `allow_none` accepts a pattern or a result without indexes. A leading `-` excludes, but only after a pattern.
    """
    parts = ["*"] if expression in ("", "_all") else [part for part in expression.split(",") if part]
    selected: dict[str, None] = {}  # an ordered set
    after_pattern = False
    for part in parts:
        is_exclusion = after_pattern and part.startswith("-")
        name = part[1:] if is_exclusion else part
        if name.startswith("_"):
            raise request_error(f"Invalid index name [{name}], must not start with '_'", "invalid_index_name_exception")
        if "*" not in name and not is_exclusion:
            access.require_access(name)
        members = [member for match in select_by_wildcard(name, catalog) for member in _member_indexes(match, catalog)]
        may_be_missing = allow_none if "*" in name else lenient
        if not members and not may_be_missing:
            raise not_found_error(name)
        after_pattern = after_pattern or "*" in name
        if is_exclusion:
            selected = {key: None for key in selected if key not in members}
        else:
            selected |= dict.fromkeys(members)
    if not selected and not allow_none:
        raise not_found_error(expression)
    return list(selected)


def is_alias(name: str, catalog: Definitions) -> bool:
    """Return whether a name belongs to an alias, rather than to an index or to nothing."""
    return name in catalog and "alias" in catalog[name]


def alias_members(name: str, catalog: Definitions) -> list[str]:
    """Return the names of the indexes of an alias. The list is empty if there is no such alias."""
    return list(catalog[name]["alias"]) if is_alias(name, catalog) else []


def check_alias_name(name: str, catalog: Definitions) -> None:
    """Reject a name that is invalid or belongs to an index."""
    if not is_valid_name(name):
        raise request_error(f"Invalid alias name [{name}]: a name {NAME_RULE}", "invalid_alias_name_exception")
    if name in catalog and not is_alias(name, catalog):
        raise request_error(f"an index has the name [{name}]", "invalid_alias_name_exception")


def _member_indexes(name: str, catalog: Mapping[str, Json]) -> list[str]:
    """Return `[name]` for an index, and the indexes for an alias. Names that are not in `catalog` are left out."""
    names = catalog.get(name, {}).get("alias", [name])
    return [member for member in names if "number" in catalog.get(member, ())]  # Only an index has a number.


def _choose_write_index(alias: str, members: Mapping[str, JsonObject]) -> str:
    """Return the index that gets the writes to an alias: the one with `is_write_index`, or else the only one."""
    is_only_member = len(members) == 1
    for name, options in members.items():
        if options.get("is_write_index", is_only_member):
            return name
    raise request_error(f"alias [{alias}] has several indexes or no write index: name one, or set [is_write_index]")


def _is_pattern(expression: str) -> bool:
    """Return whether an expression has a wildcard, or selects all indexes by being empty or `_all`."""
    return expression in ("", "_all") or "*" in expression


def is_valid_name(name: str) -> bool:
    """Return whether a name obeys `NAME_RULE`. Upper case is allowed here, because aliases may use it."""
    return NAME.fullmatch(name) is not None and len(name.encode()) <= NAME_BYTES_MAX
