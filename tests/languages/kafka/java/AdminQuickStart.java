import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.TransactionalIdNotFoundException;
import org.apache.kafka.common.errors.UnsupportedVersionException;
import org.apache.kafka.common.quota.ClientQuotaFilter;

/** The admin client manages topics, configs, records and groups. What Tenfold lacks fails by name. */
public class AdminQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            try (var admin = Admin.create(Clients.settings())) {
                QuickStart.expect(3, admin.describeCluster().nodes().get().size());
                round(admin, "before");
                expectUnsupported("DESCRIBE_ACLS", admin.describeAcls(AclBindingFilter.ANY).values());
                expectUnsupported("DESCRIBE_CLIENT_QUOTAS", admin.describeClientQuotas(ClientQuotaFilter.all()).entities());
                var fenced = admin.listTransactions().all().get().stream().map(row -> row.transactionalId() + " " + row.state());
                QuickStart.expect(List.of("before Empty"), fenced.toList());
                var unknown = errorOf(admin.describeTransactions(List.of("none")).all());
                QuickStart.expect(TransactionalIdNotFoundException.class, unknown.getClass());
                QuickStart.expect(1, admin.describeLogDirs(List.of(1)).allDescriptions().get().get(1).size());
                QuickStart.awaitKill();
                round(admin, "after");
            }
        });
    }

    static void round(Admin admin, String name) throws Exception {
        var topic = new NewTopic(name, 2, (short) 3).configs(Map.of("retention.ms", "3600000"));
        var id = admin.createTopics(List.of(topic)).topicId(name).get();
        QuickStart.expect(TopicExistsException.class, errorOf(admin.createTopics(List.of(topic)).all()).getClass());
        QuickStart.expect(Set.of(name), admin.listTopics().names().get());
        admin.createPartitions(Map.of(name, NewPartitions.increaseTo(3))).all().get();
        QuickStart.expect(3, admin.describeTopics(List.of(name)).allTopicNames().get().get(name).partitions().size());
        QuickStart.expect(name, admin.describeTopics(TopicCollection.ofTopicIds(List.of(id))).allTopicIds().get().get(id).name());

        var resource = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var change = new AlterConfigOp(new ConfigEntry("max.message.bytes", "5000"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        var config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        QuickStart.expect("3600000", config.get("retention.ms").value());
        QuickStart.expect("5000", config.get("max.message.bytes").value());

        var partition = new TopicPartition(name, 2);
        try (var producer = Clients.producer()) {
            for (long offset = 0; offset < 5; offset++) {
                QuickStart.expect(offset, producer.send(new ProducerRecord<>(name, 2, "key", "value")).get().offset());
            }
        }
        admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(3))).all().get();
        QuickStart.expect(3L, admin.listOffsets(Map.of(partition, OffsetSpec.earliest())).partitionResult(partition).get().offset());
        QuickStart.expect(5L, admin.listOffsets(Map.of(partition, OffsetSpec.latest())).partitionResult(partition).get().offset());

        var offsets = Map.of(partition, new OffsetAndMetadata(4, "note"));
        admin.alterConsumerGroupOffsets(name, offsets).all().get();
        QuickStart.expect(offsets, admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get());
        QuickStart.expect(List.of(name), admin.listGroups().all().get().stream().map(group -> group.groupId()).toList());
        QuickStart.expect("Empty", admin.describeConsumerGroups(List.of(name)).all().get().get(name).groupState().toString());
        admin.deleteConsumerGroups(List.of(name)).all().get();
        admin.fenceProducers(List.of(name)).all().get();
        admin.deleteTopics(List.of(name)).all().get();
        QuickStart.expect(Set.of(), admin.listTopics().names().get());
    }

    static Throwable errorOf(KafkaFuture<?> result) throws Exception {
        return QuickStart.expectError(ExecutionException.class, result::get).getCause();
    }

    static void expectUnsupported(String api, KafkaFuture<?> result) throws Exception {
        var error = errorOf(result);
        while (error.getCause() != null) {
            error = error.getCause();
        }
        if (!(error instanceof UnsupportedVersionException && error.getMessage().contains(api))) {
            throw new AssertionError("expected a refusal of " + api, error);
        }
    }
}
