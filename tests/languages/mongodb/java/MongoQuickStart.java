import static com.mongodb.client.model.Filters.eq;
import static com.mongodb.client.model.Updates.inc;

import com.mongodb.ErrorCategory;
import com.mongodb.MongoWriteException;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.model.Accumulators;
import com.mongodb.client.model.Aggregates;
import com.mongodb.client.model.DeleteOneModel;
import com.mongodb.client.model.FindOneAndUpdateOptions;
import com.mongodb.client.model.IndexOptions;
import com.mongodb.client.model.Indexes;
import com.mongodb.client.model.InsertOneModel;
import com.mongodb.client.model.ReturnDocument;
import com.mongodb.client.model.UpdateOneModel;
import com.mongodb.client.model.UpdateOptions;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.bson.Document;

/** MongoDB's synchronous driver with its default settings: documents, a pipeline, a transaction and a change stream. */
public class MongoQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            try (var client = MongoClients.create(QuickStart.env("MONGODB_URI"))) {
                var shop = client.getDatabase("shop");
                shop.runCommand(new Document("ping", 1));
                shop.createCollection("refunds");
                shop.getCollection("orders").createIndex(Indexes.ascending("number"), new IndexOptions().unique(true));
                try (var refunds = shop.getCollection("refunds").watch().cursor()) {
                    round(client, 1);
                    QuickStart.expect(1, refunds.next().getFullDocument().get("round"));
                    QuickStart.awaitKill();
                    round(client, 2);
                    QuickStart.expect(2, refunds.next().getFullDocument().get("round"));
                }
                QuickStart.expect(List.of("shop"), client.listDatabaseNames().into(new ArrayList<>()));
                QuickStart.expect(3, shop.listCollectionNames().into(new ArrayList<>()).size());
                shop.drop();
            }
        });
    }

    static void round(MongoClient client, int round) throws Exception {
        var shop = client.getDatabase("shop");
        var orders = shop.getCollection("orders");
        int first = 1000 * round;
        orders.insertMany(IntStream.range(first, first + 250).mapToObj(n -> new Document("number", n).append("total", 2)).toList());
        var duplicate = QuickStart.expectError(MongoWriteException.class, () -> orders.insertOne(new Document("number", first)));
        QuickStart.expect(ErrorCategory.DUPLICATE_KEY, duplicate.getError().getCategory());
        var after = new FindOneAndUpdateOptions().returnDocument(ReturnDocument.AFTER);
        QuickStart.expect(3, orders.findOneAndUpdate(eq("number", first), inc("total", 1), after).get("total"));

        var counters = shop.getCollection("counters");
        var bulk = counters.bulkWrite(List.of(
                new InsertOneModel<>(new Document("_id", "scratch")),
                new UpdateOneModel<>(eq("_id", "visits"), inc("count", 1), new UpdateOptions().upsert(true)),
                new DeleteOneModel<>(eq("_id", "scratch"))));
        QuickStart.expect(1, bulk.getDeletedCount());
        QuickStart.expect(round, counters.find().first().get("count"));

        try (var session = client.startSession()) {
            session.withTransaction(() -> {
                orders.deleteOne(session, eq("number", first));
                return shop.getCollection("refunds").insertOne(session, new Document("round", round));
            });
        }
        QuickStart.expect(249 * round, orders.find().into(new ArrayList<>()).size());
        QuickStart.expect(249L * round, orders.countDocuments());
        QuickStart.expect(249L * round, orders.estimatedDocumentCount());
        QuickStart.expect(List.of(2), orders.distinct("total", Integer.class).into(new ArrayList<>()));
        var totals = orders.aggregate(List.of(Aggregates.group(null, Accumulators.sum("sum", "$total"))));
        QuickStart.expect(498 * round, totals.first().get("sum"));
    }
}
