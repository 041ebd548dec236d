package shop;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;

/** A declared topic, the template and a listener. The listener may get a record twice, so it keeps a set. */
@Component
class KafkaStore implements Store {
    private final Set<String> received = ConcurrentHashMap.newKeySet();
    @Autowired private KafkaTemplate<String, String> kafka;

    @Bean
    static NewTopic orders() {
        return TopicBuilder.name("orders").partitions(3).build();
    }

    @KafkaListener(topics = "orders", groupId = "shop")
    void receive(String order) {
        received.add(order);
    }

    public void round(int round) throws Exception {
        for (int number = 0; number < 10; number++) {
            kafka.send("orders", "key" + number, round + "/" + number).get();
        }
        while (count() < 10 * round) {
            Thread.sleep(50);
        }
        expect(3, kafka.partitionsFor("orders").size());
    }

    public long count() {
        return received.size();
    }
}
