import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.ProducerFencedException;

/** Copies a topic in transactions, each after an aborted attempt. Then a second producer fences the first. */
public class Transactions {
    static final AtomicInteger commits = new AtomicInteger();
    static final AtomicBoolean isProducing = new AtomicBoolean(true);

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            Clients.createTopics("originals", "copies");
            var copier = Clients.inBackground(Transactions::copy);
            int count = Clients.produceAcrossKill("originals", () -> commits.get() > 5 || copier.isDone());
            isProducing.set(false);
            copier.get();
            fenceAnOpenTransaction();
            Clients.expectNumbers(count, Clients.readCommitted("copies"));
        });
    }

    static Void copy() {
        try (var consumer = Clients.consumer("originals", "copier", "enable.auto.commit", "false");
                var producer = Clients.producer("transactional.id", "copier")) {
            producer.initTransactions();
            while (isProducing.get() || !Clients.isAtEnd(consumer)) {
                var records = consumer.poll(Clients.POLL);
                if (records.isEmpty()) {
                    continue;
                }
                producer.beginTransaction();
                records.forEach(record -> producer.send(new ProducerRecord<>("copies", record.key(), "aborted")));
                producer.flush();
                producer.abortTransaction();

                producer.beginTransaction();
                records.forEach(record -> producer.send(new ProducerRecord<>("copies", record.key(), record.value())));
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
                commits.incrementAndGet();
            }
            consumer.committed(consumer.assignment()).forEach((partition, committed) ->
                    QuickStart.expect(consumer.position(partition), committed == null ? 0 : committed.offset()));
        }
        return null;
    }

    static void fenceAnOpenTransaction() throws Exception {
        try (var zombie = Clients.producer("transactional.id", "copier");
                var successor = Clients.producer("transactional.id", "copier")) {
            zombie.initTransactions();
            zombie.beginTransaction();
            zombie.send(new ProducerRecord<>("copies", "key0", "fenced")).get();
            successor.initTransactions();
            QuickStart.expectError(ProducerFencedException.class, zombie::commitTransaction);
        }
    }
}
