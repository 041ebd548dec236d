"""The endpoints about indexes: made, changed and dropped, their aliases, their analyzers, and the lists of what there is."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from tenfold.node.doors.elastic.answers import Asked, Route, malformed, missing
from tenfold.node.doors.elastic.indexes import Index, Indexes, mapped
from tenfold.node.search.found import ANALYZERS, analyzer
from tenfold.node.search.queries import listed, matching, only, refused
from tenfold.proto.gen.search_pb2 import SearchQuery

TOKENS_MAX = 10_000
DONE = {"acknowledged": True}


class Catalog:
    """`nodes` that are up, as far as this one knows."""

    def __init__(self, indexes: Indexes, nodes: Callable[[], Iterable[str]]) -> None:
        self._indexes, self._nodes = indexes, nodes
        self.routes = {
            "": Route(self._index, "GET HEAD PUT DELETE", "wait_for_active_shards ignore_unavailable"),
            "_mapping": Route(self._mapping, "GET PUT POST", "ignore_unavailable"),
            "_settings": Route(partial(self._told, "settings"), "GET", "ignore_unavailable"),
            "_refresh": Route(self._refresh, "GET POST", "ignore_unavailable"),
            "_alias": Route(self._alias, "GET HEAD PUT POST DELETE"),
            "_aliases": Route(self._change, "POST"),
            "_analyze": Route(self._analyzed, "GET POST"),
            "_cat": Route(self._listed, "GET POST", "format v"),
            "_data_stream": Route(self._streams, "GET", "expand_wildcards"),
            "_cluster": Route(self._health, "GET", "wait_for_status wait_for_nodes"),
        }

    async def _index(self, asked: Asked) -> Any:
        if asked.method == "PUT":
            body = asked.json("create index", "settings mappings aliases")
            index, new = await self._indexes.make(asked.names, body)
            if not new:
                raise refused(f"index [{index.name}] already exists", "resource_already_exists_exception")
            for name, about in (body.get("aliases") or {}).items():
                await self._indexes.alias(name, {index.name: about})
            return DONE | {"shards_acknowledged": True, "index": index.name}
        aliases = await self._indexes.aliases()
        if asked.method != "DELETE":
            indexes = await self._indexes.asked(asked)
            return {each.name: {"aliases": aliases.get(each.name, {})} | each.told for each in indexes}
        if not asked.names or "*" in asked.names or "_all" in asked.names.split(","):
            raise refused("Wildcard expressions or all indices are not allowed")
        for index in await self._indexes.asked(asked):
            if index.name not in asked.names.split(","):
                raise refused(f"an alias of [{index.name}] was given: name the index to delete it")
            for name in aliases.get(index.name, {}):
                await self._indexes.alias(name, {index.name: None})
            await self._indexes.drop(index)
        return DONE

    async def _mapping(self, asked: Asked) -> Any:
        if asked.method == "GET":
            return await self._told("mappings", asked)
        indexes, given = await self._indexes.asked(asked), mapped(asked.json("mappings", "properties"))
        for index in indexes:
            await self._indexes.grow(index, given["properties"])
        return DONE

    async def _told(self, part: str, asked: Asked) -> Any:
        return {index.name: {part: index.told[part]} for index in await self._indexes.asked(asked)}

    async def _refresh(self, asked: Asked) -> Any:
        return {"_shards": await self._indexes.refresh(await self._indexes.asked(asked))}

    async def _alias(self, asked: Asked) -> Any:
        name = ",".join(asked.rest)
        if asked.method in ("GET", "HEAD"):
            of = {index.name for index in await self._indexes.asked(asked)}
            told = {
                index: {"aliases": {alias: some[alias] for each in name.split(",") for alias in matching(each or "*", some)}}
                for index, some in (await self._indexes.aliases()).items() if index in of
            }  # fmt: skip
            if name and not any(each["aliases"] for each in told.values()):
                raise missing(name, "alias")
            return {index: each for index, each in told.items() if each["aliases"]}
        kind = "remove" if asked.method == "DELETE" else "add"
        return await self._change(asked, [{kind: asked.json("alias", "") | {"index": asked.names, "alias": name}}])

    async def _change(self, asked: Asked, actions: Any = None) -> Any:
        """What is asked of one alias is done at once, so nobody who reads by it sees both or none."""
        changed: dict[str, dict[str, Any]] = {}
        for action in actions or asked.json("aliases", "actions").get("actions") or []:
            ((kind, given),) = only("actions", action, "add remove").items()
            only(kind, given, "index indices alias aliases")
            names = given.get("indices") or given.get("index")
            for alias in given.get("aliases") or [given.get("alias")]:
                if not names or not alias:
                    raise malformed(f"[{kind}] takes an index and an alias")
                if kind == "remove" and not await self._indexes.many(alias, lenient=True):
                    raise missing(alias, "alias")
                for index in await self._indexes.many(",".join(listed(names))):
                    changed.setdefault(alias, {})[index.name] = {} if kind == "add" else None
        for alias, indexes in changed.items():
            await self._indexes.alias(alias, indexes)
        return DONE

    async def _analyzed(self, asked: Asked) -> Any:
        body = asked.json("analyze", "analyzer text")
        name, texts = body.get("analyzer", "standard"), listed(body.get("text"))
        if name not in ANALYZERS or not all(isinstance(each, str) for each in texts):
            raise refused(f"[analyze] takes a text, and an analyzer of {', '.join(ANALYZERS)}")
        cut = analyzer(name).pre_tokenize
        found = await asyncio.to_thread(lambda: [cut(each).tokens[:TOKENS_MAX] for each in texts])
        tokens = [
            {"token": each.text, "start_offset": each.char_offset_from, "end_offset": each.char_offset_to, "type": "<ALPHANUM>", "position": each.position}
            for some in found for each in some
        ]  # fmt: skip
        if len(tokens) >= TOKENS_MAX:
            raise refused(f"the text has over {TOKENS_MAX} words")
        return {"tokens": tokens}

    async def _streams(self, asked: Asked) -> Any:
        """`helpers.reindex` asks whether it writes to one."""
        return {"data_streams": []}

    async def _health(self, asked: Asked) -> Any:
        """Of what answers: a shard without a majority makes this fail."""
        if asked.rest[:1] != ["health"] or len(asked.rest) > 2:
            raise refused(f"[_cluster/{'/'.join(asked.rest)}] is not supported")
        count, nodes = sum(index.width for index in await self._indexes.many(",".join(asked.rest[1:]))), len([*self._nodes()])  # fmt: skip
        return {"cluster_name": "tenfold", "status": "green", "timed_out": False, "number_of_nodes": nodes, "number_of_data_nodes": nodes, "active_primary_shards": count, "active_shards": count, "relocating_shards": 0, "initializing_shards": 0, "unassigned_shards": 0}  # fmt: skip

    async def _listed(self, asked: Asked) -> Any:
        what, names = (*asked.rest, "", "")[:2]
        if what not in ("nodes", "indices", "shards"):
            raise refused(f"[_cat/{what}] is not supported")
        rows = [{"name": each, "node.role": "dm"} for each in self._nodes()]
        if what != "nodes":
            found = await asyncio.gather(*(self._counted(what, each) for each in await self._indexes.many(names)))
            rows = [row for some in found for row in some]
        if asked.args.get("format", "text") == "json":
            return rows
        lines = [[*row.values()] for row in rows]
        if asked.flag("v"):
            lines.insert(0, [*rows[0]] if rows else [])
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        return "".join(" ".join(map(str.ljust, line, widths)).rstrip() + "\n" for line in lines)

    async def _counted(self, what: str, index: Index) -> list[dict[str, str]]:
        ask = partial(self._indexes.ask, kind=SearchQuery.SEARCH, index=index.number, body=b'{"size":0}')
        counts = [each["total"] if each else 0 for each in await asyncio.gather(*map(ask, index.shards))]
        if what == "shards":
            about = {"prirep": "p", "state": "STARTED"}
            return [{"index": index.name, "shard": str(at), **about, "docs": str(n)} for at, n in enumerate(counts)]
        about = {"health": "green", "status": "open", "index": index.name}
        return [about | {"pri": str(index.width), "docs.count": str(sum(counts))}]
