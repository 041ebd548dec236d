"""What one index finds for one search: hits in their order, highlights, aggregations.

Laws: what is alike in all keys is in the order of `_born`, which no two documents of a shard share, so who goes on after a hit misses none.
What tantivy takes memory for before it looks is bounded here, since the process would end by it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
from tantivy import FieldType, Occur, Order, Query

from tenfold.cluster.groups import grouped
from tenfold.node.layers.search import ANSWER_BYTES_MAX
from tenfold.node.search.merge import below, filters, wanted
from tenfold.node.search.queries import Translator, all_of, equal, matching, only, refused
from tenfold.node.search.values import fitting, leaves

WINDOW = 10_000
KEYS_MAX = 10
Hit = tuple[Any, list[Any], int, Any]  # score, values of the keys, born, place
Pieces = list[tuple[int, str]]  # fragments of a text, each with how much is marked in it
Highlight = tuple[str, str, int | None, Callable[[str], Pieces]]
"""Path, path of its values, the most fragments, what marks a text."""
HIGHLIGHT = "pre_tags post_tags fragment_size number_of_fragments"
_json = msgspec.json


class Search:
    """`body`: query, size, sort as [field, order], after as [values, born or null], until, highlight, aggs, plain for hits without their versions."""

    def __init__(self, index: Any, body: Any) -> None:
        self._searcher, self._schema, self._fields, self._body = index.searcher, index.schema, index.fields, body
        self._translator = Translator(index, self._searcher)
        self._query = self._translator.query(body.get("query"))
        if "until" in body:
            self._query = self._born(self._query, 1, body["until"])
        self._keys = body.get("sort") or []
        self._after: Any = body.get("after")

    def answer(self) -> Any:
        searcher, size = self._searcher, self._body.get("size")
        if not isinstance(size, int) or not 0 <= size <= WINDOW or len(self._keys) > KEYS_MAX:
            raise refused(f"size must be 0 to {WINDOW}, and at most {KEYS_MAX} fields sort")
        found, hits = searcher.search(self._query, max(1, 0 if self._keys else size)), list[Hit]()
        if size:
            hits = self._sorted(size) if self._keys else [(score, [], 0, at) for score, at in found.hits]
        marked, places = self._highlights(self._body.get("highlight")), [at for *_, at in hits]
        counts = {} if self._body.get("plain") else {"_seq_no": "_seq", "_version": "_version"}
        columns, told, weight = {name: searcher.fast_field_values(of, places) for name, of in counts.items()}, [], 0
        for number, (score, values, born, at) in enumerate(hits):
            document = searcher.doc(at)
            source = bytes(document.get_first("_source"))
            hit = {name: of[number] for name, of in columns.items()} | (
                {"sort": values, "born": born} if values else {}
            )
            hit |= {"_id": document.get_first("_id"), "_score": score}
            if marked and (parts := _highlighted(marked, _json.decode(source))):
                hit["highlight"] = parts
            told.append(hit | {"_source": _json.decode(source, type=msgspec.Raw)})  # which looks whether it is one
            weight += len(source)
            if weight > ANSWER_BYTES_MAX:
                raise refused(f"what is found has over {ANSWER_BYTES_MAX} bytes: ask for fewer hits at once")
        aggs = {"aggs": self._aggregated(self._query, self._body["aggs"])} if self._body.get("aggs") else {}
        return {"total": found.count, "hits": told} | aggs

    def _born(self, query: Query, first: int, last: int | None = None) -> Query:
        return all_of(
            query, equal(Query.range_query(self._schema, "_born", FieldType.Unsigned, first, last), score=0.0)
        )

    def _aggregated(self, query: Query, aggs: Any) -> Any:
        """Filters are searches of their own."""
        filtered = {name: spec for name, spec in aggs.items() if filters(spec) is not None}
        plain = {name: spec for name, spec in aggs.items() if name not in filtered}
        asked = wanted(plain, self._fields, lambda path: bool(self._several([path])[0].count))
        found = self._searcher.aggregate(query, asked) if asked else {}
        for name, spec in filtered.items():
            buckets = found[name] = {}
            for key, each in (filters(spec) or {}).items():
                narrowed = all_of(query, *self._translator.many([each]))
                count = self._searcher.search(narrowed, 1).count
                buckets[key] = {"doc_count": count} | self._aggregated(narrowed, below(spec))
        return found

    def _sorted(self, size: int) -> list[Hit]:
        """Tantivy sorts by one field, and by the first value alone. So those with several values of any key are all fetched, and sorted here by all
        keys with those that come next of the others."""
        (first, _), search, least = self._keys[0], self._searcher.search, None
        if first == "_doc":
            taken = self._next(self._query, [], ([], (self._after and self._after[1]) or 0), size)
            return [(None, [born], born, at) for born, at in taken]
        found, single = self._several([path for path, _ in self._keys if path in self._fields])
        if found.count > WINDOW:
            raise refused(f"{found.count} documents have several values of what they are to be sorted by")
        several = [at for _, at in found.hits]
        if first == "_score":
            found = search(single, WINDOW)
            taken, least = list(found.hits), found.hits[-1][0] if found.count > WINDOW else None
        else:
            taken = self._next(single, self._keys, self._after, size)
        places = [at for _, at in taken]
        columns = [[value for value, _ in taken], *(self._column(path, way, places) for path, way in self._keys[1:])]
        for column, (path, way) in zip(columns, self._keys, strict=True):
            column += self._column(path, way, several, ends=True) if several else []
        places += several
        paths, orders = zip(*self._keys, strict=True)
        scores = columns[paths.index("_score")] if "_score" in paths else [None] * len(places)
        born = self._searcher.fast_field_values("_born", places)
        rows = zip(scores, zip(*columns, strict=True), born, places, strict=True)
        hits = sorted(((place(hit[1], orders), hit[2]), hit) for hit in rows)
        if self._after:  # behind all that are alike if nobody says which of them it was
            mark = place(self._after[0], orders), 1 << 63 if self._after[1] is None else self._after[1]
            hits = [hit for hit in hits if hit[0] > mark]
        if least is not None and (len(hits) < size or hits[size - 1][1][1][0] <= least):
            raise refused(f"over {WINDOW} documents are to be sorted by [_score]")
        return [(score, list(values), born, at) for _, (score, values, born, at) in hits[:size]]

    def _several(self, paths: list[str]) -> tuple[Any, Query]:
        """The documents with several values of any of these fields, and what finds the others."""
        held = Query.term_set_query(self._schema, "_several", paths or [""])
        others = Query.boolean_query([(Occur.Must, self._query), (Occur.MustNot, held)])
        return self._searcher.search(all_of(self._query, held), WINDOW, order_by_field="_born"), others

    def _next(self, query: Query, keys: Any, after: Any, size: int) -> Any:
        """(value of the first key, place): those that come next behind `after`, and maybe some more; what has no value comes last."""
        values, born = after or ([], 0)
        first = partial(self._searcher.search, limit=size, count=False)
        if not keys:  # behind all that are alike if nobody says which of them it was
            return (
                [] if born is None else first(self._born(query, born + 1), order_by_field="_born", order=Order.Asc).hits
            )
        (path, order), *rest = keys
        if path == "_score":  # `_column` wants them to be few
            return list(first(query, limit=WINDOW).hits)
        field, there = self._field(path), self._translator.query({"exists": {"field": path}})

        said: Any = bool if field and field["type"] == "boolean" else lambda value: value  # as a user would

        def alike(value: Any, behind: Any = None) -> list[tuple[Any, Any]]:
            same = (Occur.MustNot, there) if value is None else (Occur.Must, self._translator.exact(field, said(value)))
            found = self._next(Query.boolean_query([(Occur.Must, query), same]), rest, behind, size)
            return [(value, at) for _, at in found]

        taken, parts = alike(values[0], (values[1:], born)) if after else [], [query, there]
        if len(taken) >= size or (after and values[0] is None):
            return taken
        if field is None:
            return alike(None)
        if after:
            parts.append(self._translator.query({"range": {path: {"gt" if order == "asc" else "lt": said(values[0])}}}))
        way = Order.Desc if order == "desc" else Order.Asc
        more = first(all_of(*parts), order_by_field=field["slot"], order=way).hits
        if len(more) < size:
            return taken + more + alike(None)
        last = more[-1][0]
        return taken + [each for each in more if each[0] != last] + alike(last)

    def _field(self, path: str) -> Any:
        field = self._fields.get(path)
        if field is not None and field["slot"][0] == "t":
            raise refused(f"Fielddata is disabled on [{path}]: sort by a keyword field")
        return field

    def _column(self, path: str, order: str, places: list[Any], *, ends: bool = False) -> list[Any]:
        """The values of a key. `ends`: the least of each document, or the greatest where it goes down."""
        if path == "_doc":
            raise refused(f"[{path}] sorts first, or not at all")
        if path == "_score":
            scored = self._searcher.search(self._query, WINDOW)
            if scored.count > WINDOW:
                raise refused(f"over {WINDOW} documents are to be sorted by [_score]")
            scores = {(at.segment_ord, at.doc): score for score, at in scored.hits}
            return [scores[at.segment_ord, at.doc] for at in places]
        if (field := self._field(path)) is None:
            return [None] * len(places)
        if field["slot"][0] in "if" and not ends:
            return list(self._searcher.fast_field_values(field["slot"], places))
        end, found = (min if order == "asc" else max), []
        for at in places:
            document = _json.decode(bytes(self._searcher.doc(at).get_first("_source")))
            values = (fitting(field, value) for name, value in leaves(document) if name == field["of"])
            found.append(end((each for each in values if each is not None), default=None))
        return found

    def _highlights(self, asked: Any) -> list[Highlight]:
        found = list[Highlight]()
        for name, own in only("highlight", asked, f"fields {HIGHLIGHT}")["fields"].items() if asked else ():
            given = asked | only(f"highlight of {name}", own or {}, HIGHLIGHT)
            tags = [(given.get(each) or [usual])[0] for each, usual in (("pre_tags", "<em>"), ("post_tags", "</em>"))]
            most, size = int(given.get("number_of_fragments", 5)), max(1, int(given.get("fragment_size", 100)))
            for path in matching(name, self._fields):
                slot, of = self._fields[path]["slot"], self._fields[path]["of"]
                if slot[0] == "t" and (tests := self._translator.marks.get(slot)):
                    mark = partial(_marked, self._translator.analyzers[slot], tests, tags, size if most else 1 << 30)
                    found.append((path, of, most or None, mark))
        return found


def _highlighted(asked: Any, document: Any) -> Any:
    """The best fragments of each field, as they follow each other."""
    texts, told = grouped(leaves(document)), {}
    for path, of, most, mark in asked:
        pieces = [piece for text in texts.get(of, ()) for piece in mark(str(text))]
        best = sorted(range(len(pieces)), key=lambda at: -pieces[at][0])[:most]
        if best:
            told[path] = [pieces[at][1] for at in sorted(best)]
    return told


def _marked(analyzer: Any, tests: list[Callable[[str], bool]], tags: list[str], size: int, text: str) -> Pieces:
    cuts, marks = [0], []
    for token in analyzer.pre_tokenize(text).tokens:
        start, end = token.char_offset_from, token.char_offset_to
        if end - cuts[-1] > size and start > cuts[-1]:
            cuts.append(start)
        if any(test(token.text) for test in tests):
            marks.append((len(cuts), (start, end)))
    cuts.append(len(text))
    found = []
    for piece, own in grouped(marks).items():
        at, told = cuts[piece - 1], ""
        for start, end in own:
            told, at = told + text[at:start] + tags[0] + text[start:end] + tags[1], end
        found.append((len(own), (told + text[at : cuts[piece]]).strip()))
    return found


def place(values: Any, orders: Any) -> Any:
    """Sorts by many keys, each up or down; what is missing comes last."""
    return [(value is None, _way(value, order)) for value, order in zip(values, orders, strict=False)]


def _way(value: Any, order: str) -> Any:
    if value is None or order == "asc":
        return value
    return [*(-ord(each) for each in value), 1] if isinstance(value, str) else -value
