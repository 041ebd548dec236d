import static software.amazon.awssdk.services.dynamodb.model.AttributeValue.fromN;
import static software.amazon.awssdk.services.dynamodb.model.AttributeValue.fromS;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.core.async.AsyncRequestBody;
import software.amazon.awssdk.core.async.AsyncResponseTransformer;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.services.dynamodb.DynamoDbClient;
import software.amazon.awssdk.services.dynamodb.model.*;
import software.amazon.awssdk.services.kinesis.KinesisAsyncClient;
import software.amazon.awssdk.services.kinesis.KinesisClient;
import software.amazon.awssdk.services.kinesis.model.PutRecordsRequestEntry;
import software.amazon.awssdk.services.s3.S3AsyncClient;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.NoSuchKeyException;
import software.amazon.awssdk.services.s3.model.ObjectIdentifier;
import software.amazon.awssdk.services.s3.presigner.S3Presigner;
import software.amazon.awssdk.services.sns.SnsClient;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.MessageAttributeValue;
import software.amazon.awssdk.services.sqs.model.QueueAttributeName;
import software.amazon.awssdk.services.sqs.model.QueueDoesNotExistException;

/** The AWS SDK for Java 2, which takes its endpoint, region and keys from the environment. */
public class AwsQuickStart {
    interface Service {
        void round(int round) throws Exception;
    }

    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            QuickStart.env("AWS_ENDPOINT_URL"); // Without it, the SDK would call AWS.
            var services = List.of(s3(), dynamoDb(), sqsAndSns(), kinesis());
            for (var service : services) {
                service.round(1);
            }
            QuickStart.awaitKill();
            for (var service : services) {
                service.round(2);
            }
        });
    }

    static Service s3() {
        var s3 = S3Client.create();
        var multipart = S3AsyncClient.builder().multipartEnabled(true).build();
        var large = new byte[17 << 20]; // These are three parts.
        new Random(1).nextBytes(large);
        s3.createBucket(r -> r.bucket("reports"));
        s3.waiter().waitUntilBucketExists(r -> r.bucket("reports"));
        return round -> {
            var key = round + "/a b+ü.txt";
            s3.putObject(r -> r.bucket("reports").key(key).metadata(Map.of("shop", "north")),
                    RequestBody.fromString("17 sold"));
            var note = s3.getObjectAsBytes(r -> r.bucket("reports").key(key));
            QuickStart.expect("17 sold {shop=north}", note.asUtf8String() + " " + note.response().metadata());
            try (var presigner = S3Presigner.create()) {
                var signed = presigner.presignGetObject(
                        p -> p.signatureDuration(Duration.ofMinutes(5)).getObjectRequest(r -> r.bucket("reports").key(key)));
                QuickStart.expect("17 sold", new String(signed.url().openStream().readAllBytes()));
            }

            s3.copyObject(r -> r.sourceBucket("reports").sourceKey(key).destinationBucket("reports").destinationKey("copy"));
            var copy = ObjectIdentifier.builder().key("copy").build();
            QuickStart.expect(1, s3.deleteObjects(r -> r.bucket("reports").delete(d -> d.objects(copy))).deleted().size());
            QuickStart.expectError(NoSuchKeyException.class, () -> s3.getObject(r -> r.bucket("reports").key("copy")));

            var upload = multipart.putObject(
                    r -> r.bucket("reports").key(round + "/large"), AsyncRequestBody.fromBytes(large));
            QuickStart.expect(true, upload.join().eTag().endsWith("-3\""));
            var whole = s3.getObjectAsBytes(r -> r.bucket("reports").key(round + "/large"));
            QuickStart.expect(large, whole.asByteArrayUnsafe());
            var byParts = multipart.getObject(r -> r.bucket("reports").key("1/large"), AsyncResponseTransformer.toBytes());
            QuickStart.expect(large, byParts.join().asByteArrayUnsafe());
            var pages = s3.listObjectsV2Paginator(r -> r.bucket("reports").maxKeys(1));
            QuickStart.expect(2L * round, pages.contents().stream().count());
        };
    }

    static Service dynamoDb() {
        var db = DynamoDbClient.create();
        db.createTable(r -> r.tableName("accounts")
                .billingMode(BillingMode.PAY_PER_REQUEST)
                .keySchema(k -> k.attributeName("id").keyType(KeyType.HASH))
                .attributeDefinitions(a -> a.attributeName("id").attributeType(ScalarAttributeType.S)));
        db.waiter().waitUntilTableExists(r -> r.tableName("accounts"));
        return round -> {
            var total = Map.of("id", fromS("total"));
            var put = Put.builder().tableName("accounts").item(Map.of("id", fromS("order " + round))).build();
            var add = Update.builder().tableName("accounts").key(total)
                    .updateExpression("ADD amount :n").expressionAttributeValues(Map.of(":n", fromN("5"))).build();
            db.transactWriteItems(r -> r.transactItems(t -> t.put(put), t -> t.update(add)));
            var item = db.getItem(r -> r.tableName("accounts").key(total).consistentRead(true)).item();
            QuickStart.expect("" + 5 * round, item.get("amount").n());
            QuickStart.expectError(ConditionalCheckFailedException.class, () -> db.putItem(
                    r -> r.tableName("accounts").item(total).conditionExpression("attribute_not_exists(id)")));
            QuickStart.expect(round + 1L, db.scanPaginator(r -> r.tableName("accounts").limit(1)).items().stream().count());
        };
    }

    static Service sqsAndSns() {
        var sqs = SqsClient.create();
        var sns = SnsClient.create();
        var queue = sqs.createQueue(r -> r.queueName("jobs")).queueUrl();
        var arn = QueueAttributeName.QUEUE_ARN;
        var queueArn = sqs.getQueueAttributes(r -> r.queueUrl(queue).attributeNames(arn)).attributes().get(arn);
        var topic = sns.createTopic(r -> r.name("news")).topicArn();
        sns.subscribe(r -> r.topicArn(topic).protocol("sqs").endpoint(queueArn)
                .attributes(Map.of("RawMessageDelivery", "true")));
        return round -> {
            // The SDK verifies the MD5 of the body and of the attributes.
            var shop = MessageAttributeValue.builder().dataType("String").stringValue("nörth").build();
            sqs.sendMessage(r -> r.queueUrl(queue).messageBody("job " + round).messageAttributes(Map.of("shop", shop)));
            sns.publish(r -> r.topicArn(topic).message("news " + round));
            var bodies = new ArrayList<String>();
            while (bodies.size() < 2) {
                var reply = sqs.receiveMessage(r -> r.queueUrl(queue).waitTimeSeconds(5).messageAttributeNames("All"));
                for (var message : reply.messages()) {
                    bodies.add(message.body());
                    sqs.deleteMessage(r -> r.queueUrl(queue).receiptHandle(message.receiptHandle()));
                }
            }
            QuickStart.expect(List.of("job " + round, "news " + round), bodies.stream().sorted().toList());
            QuickStart.expect(List.of(), sqs.receiveMessage(r -> r.queueUrl(queue)).messages());
            QuickStart.expectError(QueueDoesNotExistException.class, () -> sqs.getQueueUrl(r -> r.queueName("missing")));
        };
    }

    /** Both clients send CBOR, and the asynchronous one uses HTTP/2. */
    static Service kinesis() {
        var kinesis = KinesisClient.create();
        var async = KinesisAsyncClient.create();
        var start = Instant.now().minusSeconds(1);
        kinesis.createStream(r -> r.streamName("rides").shardCount(1));
        kinesis.waiter().waitUntilStreamExists(r -> r.streamName("rides"));
        var expected = new ArrayList<SdkBytes>();
        return round -> {
            var text = SdkBytes.fromUtf8String("ride " + round);
            var binary = SdkBytes.fromByteArray(new byte[] {0, -1, (byte) round});
            var shard = kinesis.putRecord(r -> r.streamName("rides").partitionKey("driver").data(text)).shardId();
            var entry = PutRecordsRequestEntry.builder().partitionKey("driver").data(binary).build();
            QuickStart.expect(0, async.putRecords(r -> r.streamName("rides").records(entry)).join().failedRecordCount());
            expected.addAll(List.of(text, binary));

            var iterator = kinesis.getShardIterator(
                    r -> r.streamName("rides").shardId(shard).shardIteratorType("AT_TIMESTAMP").timestamp(start));
            var records = async.getRecords(r -> r.shardIterator(iterator.shardIterator())).join().records();
            QuickStart.expect(expected, records.stream().map(record -> record.data()).toList());
            var arrival = records.get(0).approximateArrivalTimestamp();
            QuickStart.expect(true, arrival.isAfter(start) && arrival.isBefore(Instant.now()));
            QuickStart.expectError(software.amazon.awssdk.services.kinesis.model.ResourceNotFoundException.class,
                    () -> kinesis.listShards(r -> r.streamName("missing")));
        };
    }
}
