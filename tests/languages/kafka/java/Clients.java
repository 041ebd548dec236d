import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Creates clients that have only the given settings, and produces records while a node is killed. */
final class Clients {
    static final int PARTITIONS = 4;
    static final Duration POLL = Duration.ofMillis(100);

    private Clients() {}

    static Map<String, Object> settings(String... namesAndValues) {
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", QuickStart.env("KAFKA_BOOTSTRAP_SERVERS"));
        for (int i = 0; i < namesAndValues.length; i += 2) {
            settings.put(namesAndValues[i], namesAndValues[i + 1]);
        }
        return settings;
    }

    static KafkaProducer<String, String> producer(String... namesAndValues) {
        return new KafkaProducer<>(settings(namesAndValues), new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String topic, String group, String... namesAndValues) {
        var settings = settings(namesAndValues);
        settings.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    static void createTopics(String... names) throws Exception {
        try (var admin = Admin.create(settings())) {
            var topics = List.of(names).stream().map(name -> new NewTopic(name, PARTITIONS, (short) -1)).toList();
            admin.createTopics(topics).all().get();
        }
    }

    static <T> Future<T> inBackground(Callable<T> work) {
        var task = new FutureTask<>(work);
        new Thread(task).start();
        return task;
    }

    static String keyOf(int number) {
        return "key" + number % 10;
    }

    /** Produces the numbers from 0 on until after a kill, which comes once `isUnderWay` is true. Returns their count. */
    static int produceAcrossKill(String topic, Callable<Boolean> isUnderWay) throws Exception {
        var sent = new ArrayList<Future<RecordMetadata>>();
        try (var producer = producer()) {
            Future<?> kill = null;
            for (int afterKill = 0; afterKill < 200; afterKill += kill != null && kill.isDone() ? 1 : 0) {
                sent.add(producer.send(new ProducerRecord<>(topic, keyOf(sent.size()), "" + sent.size())));
                Thread.sleep(5);
                if (kill == null && isUnderWay.call()) {
                    kill = inBackground(() -> {
                        QuickStart.awaitKill();
                        return null;
                    });
                }
            }
            kill.get();
        }
        for (var result : sent) {
            result.get();
        }
        return sent.size();
    }

    /** Checks that the records are the numbers below `count`, each once, and in order for each key. */
    static void expectNumbers(int count, Collection<ConsumerRecord<String, String>> records) {
        var expected = new HashMap<String, List<String>>();
        for (int number = 0; number < count; number++) {
            expected.computeIfAbsent(keyOf(number), key -> new ArrayList<>()).add("" + number);
        }
        var actual = new HashMap<String, List<String>>();
        records.forEach(record -> actual.computeIfAbsent(record.key(), key -> new ArrayList<>()).add(record.value()));
        QuickStart.expect(expected, actual);
    }

    /** Returns all committed records of a topic to which nothing is written any more. */
    static List<ConsumerRecord<String, String>> readCommitted(String topic) {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        try (var consumer = consumer(topic, "check-" + System.nanoTime(), "isolation.level", "read_committed")) {
            do {
                consumer.poll(POLL).forEach(records::add);
            } while (!isAtEnd(consumer));
        }
        return records;
    }

    static boolean isAtEnd(KafkaConsumer<?, ?> consumer) {
        var partitions = consumer.assignment();
        return !partitions.isEmpty() && consumer.endOffsets(partitions).entrySet().stream()
                .allMatch(end -> consumer.position(end.getKey()) >= end.getValue());
    }
}
