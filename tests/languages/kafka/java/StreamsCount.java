import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;

/**
 * Kafka Streams with exactly_once_v2 counts numbers by their last digit but one, which needs a repartition topic and a
 * changelog. A second instance then restores the counts from the changelog, and continues.
 */
public class StreamsCount {
    static final AtomicLong updates = new AtomicLong();
    static final AtomicReference<Throwable> failure = new AtomicReference<>();

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            Clients.createTopics("numbers", "counts");
            int count;
            try (var streams = start(arguments[0] + "/first")) {
                count = Clients.produceAcrossKill("numbers", () -> updates.get() > 50 || failure.get() != null);
                awaitCounts(count);
            }
            try (var streams = start(arguments[0] + "/second"); var producer = Clients.producer()) {
                for (int number = count; number < count + 100; number++) {
                    producer.send(new ProducerRecord<>("numbers", Clients.keyOf(number), "" + number));
                }
                awaitCounts(count + 100);
            }
            QuickStart.expect(trueCounts(count + 100), committedCounts());
        });
    }

    static String digitOf(int number) {
        return "" + number / 10 % 10;
    }

    static KafkaStreams start(String stateDirectory) {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("numbers")
                .groupBy((key, number) -> digitOf(Integer.parseInt(number)))
                .count()
                .toStream()
                .mapValues(total -> "" + total)
                .peek((digit, total) -> updates.incrementAndGet())
                .to("counts");
        var settings = new Properties();
        settings.putAll(Clients.settings(
                "application.id", "counter",
                "processing.guarantee", "exactly_once_v2",
                "state.dir", stateDirectory,
                "default.key.serde", Serdes.StringSerde.class.getName(),
                "default.value.serde", Serdes.StringSerde.class.getName()));
        var streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            failure.set(error);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
        return streams;
    }

    static Map<String, Long> trueCounts(int count) {
        var counts = new HashMap<String, Long>();
        for (int number = 0; number < count; number++) {
            counts.merge(digitOf(number), 1L, Long::sum);
        }
        return counts;
    }

    /** Returns the latest count of each digit. No count may be committed twice. */
    static Map<String, Long> committedCounts() {
        var counts = new HashMap<String, Long>();
        for (var record : Clients.readCommitted("counts")) {
            long total = Long.parseLong(record.value());
            Long previous = counts.put(record.key(), total);
            QuickStart.expect(true, previous == null || previous < total);
        }
        return counts;
    }

    static void awaitCounts(int count) {
        Map<String, Long> counts;
        do {
            QuickStart.expect(null, failure.get());
            counts = committedCounts();
        } while (counts.values().stream().mapToLong(Long::longValue).sum() < count);
        QuickStart.expect(trueCounts(count), counts);
    }
}
