"""elasticsearch.dsl: documents, searches, faceted search, custom analyzers, nested fields, points and templates."""

import os
from datetime import datetime

from elasticsearch import dsl

dsl.connections.create_connection(hosts=[os.environ["ELASTICSEARCH_URL"]], request_timeout=30)

as_you_type = dsl.analyzer(
    "as_you_type",
    tokenizer="standard",
    filter=["lowercase", "asciifolding", dsl.token_filter("starts", "edge_ngram", min_gram=2, max_gram=10)],
)
with_synonyms = dsl.analyzer(
    "with_synonyms",
    tokenizer="standard",
    char_filter=["html_strip"],
    filter=["lowercase", dsl.token_filter("same", "synonym_graph", synonyms=["bike, push bike, bicycle"])],
)


class Comment(dsl.InnerDoc):
    author = dsl.Keyword()
    stars = dsl.Integer()


class Article(dsl.Document):
    title = dsl.Text(
        analyzer="snowball",
        fields={"raw": dsl.Keyword(), "typed": dsl.Text(analyzer=as_you_type, search_analyzer="standard")},
    )
    body = dsl.Text(analyzer="standard", search_analyzer=with_synonyms)
    tags = dsl.Keyword(multi=True)
    published = dsl.Date()
    lines = dsl.Integer()
    place = dsl.GeoPoint()
    suggest = dsl.Completion()
    comments = dsl.Nested(Comment)

    class Index:
        name = "blog"
        settings = {"number_of_shards": 2}  # noqa: RUF012 - the library's way of declaring an index


class Visit(dsl.Document):
    page = dsl.Keyword()

    class Index:
        name = "visits-*"


class BlogSearch(dsl.FacetedSearch):
    index = "blog"
    doc_types = (Article,)
    fields = ("title", "body")
    facets = {  # noqa: RUF012 - the library's way of declaring facets
        "tags": dsl.TermsFacet(field="tags"),
        "month": dsl.DateHistogramFacet(field="published", calendar_interval="month"),
        "length": dsl.RangeFacet(field="lines", ranges=[("short", (None, 10)), ("long", (10, None))]),
        "author": dsl.NestedFacet("comments", dsl.TermsFacet(field="comments.author")),
    }


def ids(search):
    return [hit.meta.id for hit in search]


def check_searches():
    search = Article.search()
    response = search.filter("term", tags="travel").query("match", title="sail").exclude("match", body="rain")
    response.aggs.bucket("per_tag", "terms", field="tags").metric("longest", "max", field="lines")
    buckets = response.execute().aggregations.per_tag.buckets
    assert [(bucket.key, bucket.longest.value) for bucket in buckets] == [("sea", 20), ("travel", 20)]
    assert ids(search.query("match", title__typed="caf")) == ["2"]
    assert ids(search.query("match", body="push bike")) == ["2"]
    harsh_ann = dsl.Q("term", comments__author="ann") & dsl.Q("term", comments__stars=1)
    assert ids(search.query("nested", path="comments", query=harsh_ann)) == ["2"]
    assert ids(search.filter("geo_distance", distance="50km", place={"lat": 48, "lon": 16.3})) == ["2"]
    assert ids(search.query("function_score", functions=[dsl.SF("field_value_factor", field="lines")])) == ["1", "2"]
    completed = search.suggest("titles", "sai", completion={"field": "suggest"}).execute()
    assert [option._source.title for option in completed.suggest.titles[0].options] == ["Sailing boats"]

    faceted = BlogSearch("boats cafés", {"tags": "sea"}).execute()
    assert [hit.meta.highlight.title[0] for hit in faceted] == ["Sailing <em>boats</em>"]
    assert faceted.facets.tags == [("travel", 2, False), ("sea", 1, True)]
    assert faceted.facets.length == [("short", 0, False), ("long", 1, False)]
    assert faceted.facets.author == [("ann", 1, False), ("bob", 1, False)]
    assert ids(BlogSearch(filters={"month": datetime(2024, 3, 1), "author": "ann", "length": "short"}).execute()) == [
        "2"
    ]


def before():
    Article.init()
    Visit._index.as_composable_template("visits", priority=1).save()
    Visit._index.as_template("legacy-visits").save()
    sailing = Article(meta={"id": 1}, title="Sailing boats", body="wind", tags=["travel", "sea"], lines=2)
    sailing.published = datetime(2024, 1, 5)
    sailing.place = {"lat": 54.3, "lon": 10.1}
    sailing.suggest = {"input": ["Sailing boats"], "weight": 3}
    sailing.comments = [Comment(author="ann", stars=5), Comment(author="bob", stars=1)]
    sailing.save()
    cafes = Article(meta={"id": 2}, title="Cafés of Vienna", body="by bicycle", tags=["travel"], lines=5)
    cafes.published = datetime(2024, 3, 9)
    cafes.place = {"lat": 48.2, "lon": 16.4}
    cafes.comments = [Comment(author="ann", stars=1)]
    cafes.save()
    Article.get(id=1).update(lines=20)
    Article._index.refresh()
    check_searches()


def after():
    assert dsl.connections.get_connection().cluster.health()["status"] == "green"
    assert not Article._index.is_closed()
    check_searches()
    Visit(page="/a b").save(index="visits-1", refresh=True)
    assert Visit.search().filter("term", page="/a b").count() == 1, "the template has made the field a keyword"
    assert Article.search().filter("term", tags="sea").params(refresh=True).delete().deleted == 1
    assert ids(Article.search().scan()) == ["2"]
