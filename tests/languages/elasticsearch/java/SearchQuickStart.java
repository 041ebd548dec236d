import co.elastic.clients.elasticsearch.ElasticsearchClient;
import co.elastic.clients.elasticsearch._types.ElasticsearchException;
import co.elastic.clients.elasticsearch._types.Refresh;
import co.elastic.clients.elasticsearch.core.BulkRequest;
import co.elastic.clients.elasticsearch.core.search.HighlightField;
import co.elastic.clients.util.NamedValue;
import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Map;

/** Elastic's Java client, which refuses a response that lacks a required field. */
public class SearchQuickStart {
    public record Product(String name, String shop, int price) {}

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var url = URI.create(QuickStart.env("ELASTICSEARCH_URL"));
            var login = url.getUserInfo().split(":");
            var es = ElasticsearchClient.of(
                    b -> b.host("http://" + url.getHost() + ":" + url.getPort()).usernameAndPassword(login[0], login[1]));
            QuickStart.expect(false, es.info().version().number().isEmpty());
            es.indices().create(c -> c.index("products").mappings(m -> m
                    .properties("name", p -> p.text(t -> t.analyzer("english")))
                    .properties("shop", p -> p.keyword(k -> k))));
            round(es, 1);
            QuickStart.awaitKill();
            // With one address, the client does not repeat a request whose pooled connection is broken.
            QuickStart.expect(10L, QuickStart.retry(IOException.class, () -> es.count(c -> c.index("products")).count()));
            round(es, 2);

            QuickStart.expect(20L, es.deleteByQuery(d -> d.index("products").query(q -> q.matchAll(a -> a))).deleted());
            QuickStart.expect(true, es.indices().delete(d -> d.index("products")).acknowledged());
            QuickStart.expect(false, es.indices().exists(e -> e.index("products")).value());
        });
    }

    static void round(ElasticsearchClient es, int round) throws Exception {
        var bike = new Product("City bike", "north", 120);
        var indexed = es.index(i -> i.index("products").id("bike" + round).document(bike));
        QuickStart.expect("created", indexed.result().jsonValue());
        es.update(u -> u.index("products").id("bike" + round).doc(Map.of("price", 99)), Product.class);
        QuickStart.expect(99, es.get(g -> g.index("products").id("bike" + round), Product.class).source().price());
        QuickStart.expect("deleted", es.delete(d -> d.index("products").id("bike" + round)).result().jsonValue());
        QuickStart.expect(false, es.get(g -> g.index("products").id("bike" + round), Product.class).found());

        var bulk = new BulkRequest.Builder().refresh(Refresh.True);
        for (int price = 1; price <= 10; price++) {
            var product = new Product("Ringing bells", price <= 3 ? "north" : "south", price);
            bulk.operations(o -> o.index(i -> i.index("products").id(round + "-" + product.price()).document(product)));
        }
        QuickStart.expect(false, es.bulk(bulk.build()).errors());

        var result = es.search(s -> s.index("products")
                .query(q -> q.match(m -> m.field("name").query("bell")))
                .sort(o -> o.field(f -> f.field("price")))
                .highlight(h -> h.fields(NamedValue.of("name", HighlightField.of(f -> f))))
                .aggregations("shops", a -> a.terms(t -> t.field("shop")))
                .aggregations("prices", a -> a.histogram(h -> h.field("price").interval(50.0)))
                .aggregations("total", a -> a.sum(m -> m.field("price"))), Product.class);
        QuickStart.expect(10L * round, result.hits().total().value());
        var first = result.hits().hits().get(0);
        QuickStart.expect(new Product("Ringing bells", "north", 1), first.source());
        QuickStart.expect(List.of("Ringing <em>bells</em>"), first.highlight().get("name"));
        var shops = result.aggregations().get("shops").sterms().buckets().array();
        QuickStart.expect(List.of(7L * round, 3L * round), shops.stream().map(bucket -> bucket.docCount()).toList());
        QuickStart.expect(10L * round, result.aggregations().get("prices").histogram().buckets().array().get(0).docCount());
        QuickStart.expect(55.0 * round, result.aggregations().get("total").sum().value());

        var missing = QuickStart.expectError(
                ElasticsearchException.class, () -> es.search(s -> s.index("missing"), Product.class));
        QuickStart.expect("index_not_found_exception", missing.error().type());
        readOtherResponses(es, round);
    }

    /** Each of these responses has required fields of its own. */
    static void readOtherResponses(ElasticsearchClient es, int round) throws Exception {
        var index = "products";
        var ids = List.of("1-1", "absent");
        var failures = new AssertionError("some responses cannot be read");
        for (QuickStart.Program call : List.<QuickStart.Program>of(
                () -> QuickStart.expect(true, es.ping().value()),
                () -> QuickStart.expect(false, es.cluster().health().timedOut()),
                () -> QuickStart.expect(1, es.cat().indices().indices().size()),
                () -> es.indices().refresh(r -> r.index(index)),
                () -> es.indices().get(g -> g.index(index)),
                () -> es.indices().getMapping(g -> g.index(index)),
                () -> es.indices().getSettings(g -> g.index(index)),
                () -> es.indices().stats(g -> g.index(index)),
                () -> es.indices().putAlias(a -> a.index(index).name("goods")),
                () -> es.indices().getAlias(a -> a.name("goods")),
                () -> es.indices().putIndexTemplate(t -> t.name("logs").indexPatterns("logs-*")),
                () -> es.indices().getIndexTemplate(t -> t.name("logs")),
                () -> QuickStart.expect(2, es.indices().analyze(a -> a.text("two words")).tokens().size()),
                () -> QuickStart.expect(2, es.mget(m -> m.index(index).ids(ids), Product.class).docs().size()),
                () -> es.msearch(m -> m.searches(s -> s.header(h -> h.index(index)).body(b -> b)), Product.class),
                () -> QuickStart.expect(10L * round, es.updateByQuery(u -> u.index(index).refresh(true)).updated()),
                () -> {
                    var id = es.search(s -> s.index(index).size(6).scroll(t -> t.time("1m")), Product.class).scrollId();
                    QuickStart.expect(false, es.scroll(s -> s.scrollId(id), Product.class).hits().hits().isEmpty());
                    es.clearScroll(c -> c.scrollId(id));
                },
                () -> {
                    var id = es.openPointInTime(p -> p.index(index).keepAlive(t -> t.time("1m"))).id();
                    var hits = es.search(s -> s.pit(p -> p.id(id)), Product.class).hits();
                    QuickStart.expect(10L * round, hits.total().value());
                    es.closePointInTime(c -> c.id(id));
                })) {
            try {
                call.run();
            } catch (Exception | AssertionError error) {
                failures.addSuppressed(error);
            }
        }
        if (failures.getSuppressed().length > 0) {
            throw failures;
        }
    }
}
