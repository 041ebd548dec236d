import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;

/** A producer, and two consumers of the group protocol that the argument names. Every record arrives once. */
public class ProducerAndConsumers {
    static final Queue<ConsumerRecord<String, String>> received = new ConcurrentLinkedQueue<>();
    static final AtomicBoolean isProducing = new AtomicBoolean(true);

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            String protocol = arguments[0];
            String name = "orders-" + protocol;
            Clients.createTopics(name);
            var shares = List.of(new AtomicInteger(), new AtomicInteger());
            var consumers = shares.stream().map(share -> Clients.inBackground(() -> consume(name, protocol, share))).toList();
            int count = Clients.produceAcrossKill(
                    name, () -> received.size() > 100 && shares.stream().allMatch(share -> share.get() == 2));
            isProducing.set(false);
            for (var consumer : consumers) {
                consumer.get();
            }
            Clients.expectNumbers(count, received);
            try (var admin = Admin.create(Clients.settings())) {
                var offsets = admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get();
                QuickStart.expect((long) count, offsets.values().stream().mapToLong(OffsetAndMetadata::offset).sum());
                var group = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
                QuickStart.expect(protocol, group.type().toString().toLowerCase());
            }
        });
    }

    /** Consumes with automatic commits, and reports the number of its partitions in `share`. */
    static Void consume(String name, String protocol, AtomicInteger share) {
        try (var consumer = Clients.consumer(name, name, "group.protocol", protocol)) {
            do {
                consumer.poll(Clients.POLL).forEach(received::add);
                share.set(consumer.assignment().size());
            } while (isProducing.get() || !Clients.isAtEnd(consumer));
        }
        return null;
    }
}
