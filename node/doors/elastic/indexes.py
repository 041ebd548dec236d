"""Indexes: what they are, where their documents lie, and which are meant by a name.

An index lies in `number_of_shards` shards of the cluster, beginning at its home, the shard of its name, which holds what it is. An alias is at
home in the shard of its own name. Law: who drops an index or changes an alias is answered when no door believes any more what the name meant before.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Any

import msgspec

from tenfold.client.known import Known
from tenfold.client.search import LEASE_S, Search
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.doors.elastic.answers import Asked, missing, shards, undone
from tenfold.node.layers.search import SLOTS
from tenfold.node.search.follower import DRIFT
from tenfold.node.search.found import ANALYZERS
from tenfold.node.search.queries import Refused, matching, only, refused
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOutcome, SearchQuery

NAME = re.compile(r"(?!\.\.?$)[^A-Z\\/*?\"<>| ,#:_+-][^A-Z\\/*?\"<>| ,#:]{,254}")
INTERVAL = re.compile(r"(\d{1,6})(ms|s|m)")
UNITS_S: Mapping[str, float] = MappingProxyType({"ms": 0.001, "s": 1, "m": 60})
OPTIONS = MappingProxyType({"keyword": "ignore_above", "text": "analyzer", "search_as_you_type": "analyzer", "date": "format"})  # fmt: skip
"""Of a field, by its type."""
FORMATS = "strict_date_optional_time date_optional_time strict_date date yyyy-MM-dd epoch_millis"
"""Of dates: all of them are read, whichever was declared."""
_json, _unfit = msgspec.json, partial(refused, kind="mapper_parsing_exception")


class Index:
    def __init__(self, name: str, body: Any, search: Search) -> None:
        self.name, self.body, self.home = name, body, search.home(name)
        self.number, self.version, self.fields = body["number"], body["version"], body["fields"]
        self.width = body["shards"]
        self.shards = [1 + (self.home - 1 + each) % search.shards for each in range(self.width)]

    def shard(self, key: str) -> int:
        return self.shards[shard_of(key.encode(), self.width) - 1]

    @property
    def told(self) -> Any:
        """Its settings and mappings."""
        seconds, dynamic = self.body["refresh_s"], self.body["dynamic"]
        every = f"{round(seconds * 1000)}ms" if seconds >= 0 else "-1"
        settings = {"number_of_shards": str(self.width), "refresh_interval": every, "uuid": str(self.number)}
        mappings = ({"dynamic": dynamic} if dynamic != "true" else {}) | {"properties": self.body["properties"]}
        return {"settings": {"index": settings}, "mappings": mappings}


class Indexes:
    def __init__(self, search: Search) -> None:
        self._search, self._known = search, Known(self._named, LEASE_S, search.tasks)

    async def ask(self, shard: int, **query: Any) -> Any:
        """What rows say."""
        try:
            return await self._search.ask(shard, **query)
        except TenfoldError as failure:
            raise undone(failure) from None

    async def _body(self, name: str) -> Any:
        """What is known of an index or an alias; None where there is none."""
        rows = await self.ask(self._search.home(name), kind=SearchQuery.INDEXES, name=name) if name else ()
        return rows[0][1] if rows else None

    async def _meant(self, name: str, body: Any = None) -> list[Index]:
        """The index, or those of the alias. `body`: what is known of it, if anything."""
        body = body or await self._body(name)
        if not body or "alias" not in body:
            return [Index(name, body, self._search)] if body else []
        bodies = zip(body["alias"], await asyncio.gather(*map(self._body, body["alias"])), strict=True)
        return [Index(each, body, self._search) for each, body in bodies if body and "number" in body]

    async def get(self, name: str, *, make: bool = False) -> Index:
        """The one whose documents are written and read by their ids."""
        found = await self._meant(name)
        if len(found) > 1:
            raise refused(f"alias [{name}] has several indexes: name one of them")
        if not found and not make:
            raise missing(name)
        return found[0] if found else (await self.make(name, {}))[0]

    async def every(self) -> dict[str, Any]:
        """What is known of all indexes and aliases."""
        wanted = range(1, self._search.shards + 1)
        found = await asyncio.gather(*(self.ask(shard, kind=SearchQuery.INDEXES) for shard in wanted))
        return dict(sorted((name, body) for some in found for name, body in some))

    async def aliases(self) -> dict[str, dict[str, Any]]:
        """Of each index, with what is said of them."""
        every = await self.every()
        of = {name: body["alias"] for name, body in every.items() if "alias" in body}
        return {index: {name: some[index] for name, some in of.items() if index in some} for index in every if index not in of}  # fmt: skip

    async def many(self, names: str, *, lenient: bool = False) -> list[Index]:
        """Of `a,b*` or `_all`. `lenient`: without those that are not there."""
        wanted = [each for each in names.replace("_all", "*").split(",") if each] or ["*"]
        every = await self.every() if any("*" in each for each in wanted) else {}
        found: dict[str, Index] = {}
        for each in wanted:
            meant = matching(each, every) if "*" in each else [each]
            some = [index for name in meant for index in await self._meant(name, every.get(name))]
            if not some and "*" not in each and not lenient:
                raise missing(each)
            found |= {index.name: index for index in some}
        return list(found.values())

    async def asked(self, asked: Asked) -> list[Index]:
        return await self.many(asked.names, lenient=asked.flag("ignore_unavailable"))

    def believed(self, names: str) -> list[Index] | None:
        """What they meant a moment ago, where searches follow each other closely. A lease shows that all doors know of that."""
        known = self._known.at_hand(names)
        return known if known and self._search.leased(known[0].home, known[0].number) else None

    async def _named(self, names: str) -> list[Index]:
        """Nothing for patterns, since who makes an index waits for nobody."""
        with suppress(Refused):
            return await self.many(names) if names and not re.search(r"\*|_all", names) else []
        return []

    async def _at_home(self, kind: Any, name: str, said: Any, index: int = 0) -> SearchOutcome:
        op = SearchOp(kind=kind, name=name, index=index, source=_json.encode(said))
        return (await self._search.run(self._search.home(name), [op]))[0]

    async def make(self, name: str, given: Any) -> tuple[Index, bool]:
        """With whether it is new."""
        _checked(name)
        body = self._settled(given.get("settings") or {}) | mapped(given.get("mappings") or {})
        done = await self._at_home(SearchOp.MAKE, name, body, self._search.home(name))
        if "alias" in (held := _json.decode(done.source)):
            raise refused(f"an alias has the name [{name}]", "invalid_index_name_exception")
        return Index(name, held, self._search), done.kind != SearchOutcome.CONFLICT

    def _settled(self, given: Any) -> Any:
        flat = {name.removeprefix("index."): value for name, value in given.items() if name != "index"}
        flat = only("settings", flat | (given.get("index") or {}), "number_of_shards number_of_replicas refresh_interval")  # fmt: skip
        count, most = int(flat.get("number_of_shards", 1)), self._search.shards
        if not 1 <= count <= most:
            raise refused(f"number_of_shards is {count}, must be 1 to {most}, the shards of this cluster")
        every = str(flat.get("refresh_interval", "1s"))
        found = INTERVAL.fullmatch(every)
        if not found and every != "-1":
            raise refused(f"refresh_interval is [{every}], must be as 1s, or -1")
        return {"shards": count, "refresh_s": int(found[1]) * UNITS_S[found[2]] if found else -1}

    async def grow(self, index: Index, properties: Any) -> Index:
        """With more fields."""
        done = await self._at_home(SearchOp.MAP, index.name, properties)
        if done.kind == SearchOutcome.CONFLICT:
            raise refused(done.source.decode())
        if done.kind == SearchOutcome.GONE:
            raise missing(index.name)
        return Index(index.name, _json.decode(done.source), self._search)

    async def alias(self, name: str, indexes: Mapping[str, Any]) -> None:
        """The indexes it stands for from now on, with None for those it no longer does."""
        _checked(name)
        for each in indexes.values():
            only("alias", each or {}, "")
        if (await self._at_home(SearchOp.ALIAS, name, indexes)).kind == SearchOutcome.CONFLICT:
            raise refused(f"an index has the name [{name}]", "invalid_alias_name_exception")
        await asyncio.sleep(LEASE_S * DRIFT)

    async def drop(self, index: Index) -> None:
        """The name first: what is left of the documents if this ends half-way is found by nobody."""
        await self._at_home(SearchOp.DROP, index.name, None, index.number)
        forget = [SearchOp(kind=SearchOp.FORGET, index=index.number)]
        for shard in index.shards:
            while (await self._search.run(shard, forget))[0].kind == SearchOutcome.UPDATED:
                pass
        await asyncio.sleep(LEASE_S * DRIFT)

    async def refresh(self, indexes: Iterable[Index]) -> Any:
        """`_shards` of it."""
        ask = partial(self._search.ask, kind=SearchQuery.REFRESH)
        asked = (ask(shard, index=index.number) for index in indexes for shard in index.shards)
        return shards(await asyncio.gather(*asked, return_exceptions=True))


def _checked(name: str) -> None:
    if not NAME.fullmatch(name):
        reason = f'[{name}] must be lower case, of at most 255 characters, without \\/*?"<>|,#: and spaces'
        raise refused(reason, "invalid_index_name_exception")


def mapped(given: Any) -> Any:
    only("mappings", given, "dynamic properties")
    dynamic = str(given.get("dynamic", True)).lower()
    if dynamic not in ("true", "false", "strict"):
        raise _unfit(f"dynamic is [{dynamic}], must be true, false or strict")
    properties = given.get("properties") or {}
    _check(properties, "", 1)
    return {"dynamic": dynamic, "properties": properties}


def _check(properties: Any, above: str, depth: int) -> None:
    if depth > 20 or not isinstance(properties, dict):
        raise _unfit(f"[{above}] is no object of fields, or too deep")
    for name, field in properties.items():
        path = above + name
        if not name or not isinstance(field, dict):
            raise _unfit(f"[{path}] is no field")
        if "properties" in field or field.get("type") == "object":
            only(path, field, "type properties")
            _check(field.setdefault("properties", {}), path + ".", depth + 1)
            continue
        if (kind := str(field.get("type"))) not in SLOTS:
            raise _unfit(f"No handler for type [{kind}] declared on field [{path}]")
        only(path, field, f"type fields {OPTIONS.get(kind, '')}")
        if field.get("analyzer", "standard") not in ANALYZERS:
            raise _unfit(f"analyzer [{field['analyzer']}] of [{path}] has not been configured in mappings")
        if unknown := set(str(field.get("format", "date")).split("||")).difference(FORMATS.split()):
            raise _unfit(f"format {sorted(unknown)} of [{path}] is not supported")
        if not isinstance(field.get("ignore_above", 1), int):
            raise _unfit(f"ignore_above of [{path}] is no number")
        for sub, each in (field.get("fields") or {}).items():
            if not isinstance(each, dict) or "fields" in each or "properties" in each:
                raise _unfit(f"[{path}.{sub}] cannot have fields")
            _check({sub: each}, path + ".", depth + 1)
