"""Elasticsearch's `query_string`, run on a small index. The first byte selects the options.

Only ElasticsearchError escapes, tantivy runs whatever is accepted, and a query and its negation divide the documents.
"""

from functools import cache

import tantivy

from tenfold.extensions.search.engine.errors import ElasticsearchError
from tenfold.extensions.search.engine.layout import Layout
from tenfold.extensions.search.engine.query.field_queries import FieldQueries
from tenfold.extensions.search.engine.query.scanner import Scanner
from tenfold.extensions.search.engine.query.translator import Translator

INPUT_BYTES_MAX = 4096
FINDINGS = {
    "half of a surrogate pair in an error": b"\3\\ud800",
}
FIELDS = {
    "t": {"type": "text", "slot": "t0"},
    "k": {"type": "keyword", "slot": "k0"},
    "n": {"type": "long", "slot": "i0"},
    "d": {"type": "date", "slot": "i1"},
    "f": {"type": "double", "slot": "f0"},
}
TEXTS = ("the quick brown fox", "a lazy dog", "quick quick dog")
OPTIONS = (
    {},
    {"default_field": "t", "default_operator": "and"},
    {"fields": ["t^2", "k"], "analyze_wildcard": True, "minimum_should_match": "50%"},
    {"default_field": "d", "time_zone": "+01:00", "lenient": False},
)
WORDS = (
    r't: k: n: d: f: _id: _index: _exists_: *: && || ! + - ( ) [ ] { } " / ~ ~1 ^2 ^0 * ? \ \u00e9 \ud800 >= < '
    r"now now-1d/d ||+1M 2024-02-29 T23:59:59Z 1e308 9223372036854775808 NaN {2,3} [^a-z] \d quick fox"
)
DICTIONARY = [b" AND ", b" OR ", b" NOT ", b" TO ", *(word.encode() for word in WORDS.split())]


def seeds():
    return [
        b'\0quick AND (fox OR dog^2.5) -lazy +t:"quick fox"~2',
        b'\1quick brown NOT "quick quick dog"~3 || qick~1 && fo* b?o*n',
        b"\2" + rb"/qu[a-z]+k|d(o|i)g{1,2}\w?/ k:a\ lazy\ dog \u0066ox",
        b'\0n:[1 TO 5} f:>=1.5 k:{a TO *] t:["a" TO "z"] _exists_:n _id:1 _index:b*',
        b"\3[2020-01-01 TO now+1d/d] 2024-02-29 d:>2020-01-01||+1M",
    ]


@cache
def build_index():
    layout = Layout({"fields": FIELDS, "next": {"i": 1}, "properties": {}})
    index = tantivy.Index(layout.schema)
    words = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple()).build()
    index.register_tokenizer("t", words)
    writer = index.writer(num_threads=1)
    for number, text in enumerate(TEXTS):
        source = b'{"t": "%b"}' % text.encode()
        values = {"_id": str(number), "_source": source, "t0": text, "k0": text, "i0": number, "f0": number / 2}
        writer.add_document(tantivy.Document.from_dict(values, layout.schema))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    return layout, index.searcher()


def count_matches(body):
    layout, searcher = build_index()
    fields = FieldQueries(layout, searcher, ["books"])
    query = Translator(fields, Scanner(fields, layout.nested_paths)).translate(body)
    return searcher.search(query, len(TEXTS)).count


def check(data):
    if not data:
        return
    query = {"query_string": {"query": data[1:].decode(errors="replace"), **OPTIONS[data[0] % len(OPTIONS)]}}
    try:
        matches = count_matches(query)
        others = count_matches({"bool": {"must_not": query}})
    except ElasticsearchError as error:
        assert error.status == 400
        error.reason.encode()  # the response must be able to carry it
        return
    assert matches + others == len(TEXTS)
