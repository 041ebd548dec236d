// The AWS SDK for Go 2, which takes its endpoint, region and keys from the environment.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dbtypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/kinesis"
	kinesistypes "github.com/aws/aws-sdk-go-v2/service/kinesis/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	s3types "github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	sqstypes "github.com/aws/aws-sdk-go-v2/service/sqs/types"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	Env("AWS_ENDPOINT_URL") // Without it, the SDK would call AWS.
	settings := Must(config.LoadDefaultConfig(ctx))
	rounds := []func(int){useS3(settings), useDynamoDB(settings), useSQSAndSNS(settings), useKinesis(settings)}
	for _, round := range rounds {
		round(1)
	}
	AwaitKill()
	for _, round := range rounds {
		round(2)
	}
	Done()
}

func expectError[T error](_ any, err error) {
	if _, matches := errors.AsType[T](err); !matches {
		panic(fmt.Sprintf("expected %T, but got %v", *new(T), err))
	}
}

func useS3(settings aws.Config) func(int) {
	client := s3.NewFromConfig(settings)
	transfers := transfermanager.New(client)
	bucket := new("reports")
	large := make([]byte, 17<<20) // These are three parts.
	Must(rand.Read(large))
	Must(client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: bucket}))
	return func(round int) {
		key := new(fmt.Sprint(round, "/a b+ü.txt"))
		Must(client.PutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: key, Body: strings.NewReader("17 sold")}))
		get := &s3.GetObjectInput{Bucket: bucket, Key: key}
		Expect("17 sold", string(Must(io.ReadAll(Must(client.GetObject(ctx, get)).Body))))
		url := Must(s3.NewPresignClient(client).PresignGetObject(ctx, get)).URL
		Expect("17 sold", string(Must(io.ReadAll(Must(http.Get(url)).Body))))

		Must(client.DeleteObjects(ctx, &s3.DeleteObjectsInput{
			Bucket: bucket, Delete: &s3types.Delete{Objects: []s3types.ObjectIdentifier{{Key: key}}},
		}))
		expectError[*s3types.NoSuchKey](client.GetObject(ctx, get))

		key = new(fmt.Sprint(round, "/large"))
		upload := &transfermanager.UploadObjectInput{Bucket: bucket, Key: key, Body: bytes.NewReader(large)}
		Expect(true, strings.HasSuffix(*Must(transfers.UploadObject(ctx, upload)).ETag, `-3"`))
		whole := Must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: key}))
		Expect(true, bytes.Equal(large, Must(io.ReadAll(whole.Body))))
		byParts := Must(transfers.GetObject(ctx, &transfermanager.GetObjectInput{Bucket: bucket, Key: new("1/large")}))
		Expect(true, bytes.Equal(large, Must(io.ReadAll(byParts.Body))))
		Expect(round, len(Must(client.ListObjectsV2(ctx, &s3.ListObjectsV2Input{Bucket: bucket})).Contents))
	}
}

func useDynamoDB(settings aws.Config) func(int) {
	type item = map[string]dbtypes.AttributeValue
	client := dynamodb.NewFromConfig(settings)
	table := new("accounts")
	Must(client.CreateTable(ctx, &dynamodb.CreateTableInput{
		TableName:            table,
		BillingMode:          dbtypes.BillingModePayPerRequest,
		KeySchema:            []dbtypes.KeySchemaElement{{AttributeName: new("id"), KeyType: "HASH"}},
		AttributeDefinitions: []dbtypes.AttributeDefinition{{AttributeName: new("id"), AttributeType: "S"}},
	}))
	Check(dynamodb.NewTableExistsWaiter(client).Wait(ctx, &dynamodb.DescribeTableInput{TableName: table}, time.Minute))
	return func(round int) {
		total := item{"id": &dbtypes.AttributeValueMemberS{Value: "total"}}
		order := item{"id": &dbtypes.AttributeValueMemberS{Value: fmt.Sprint("order ", round)}}
		Must(client.TransactWriteItems(ctx, &dynamodb.TransactWriteItemsInput{TransactItems: []dbtypes.TransactWriteItem{
			{Put: &dbtypes.Put{TableName: table, Item: order}},
			{Update: &dbtypes.Update{
				TableName: table, Key: total, UpdateExpression: new("ADD amount :n"),
				ExpressionAttributeValues: item{":n": &dbtypes.AttributeValueMemberN{Value: "5"}},
			}},
		}}))
		stored := Must(client.GetItem(ctx, &dynamodb.GetItemInput{TableName: table, Key: total, ConsistentRead: new(true)}))
		Expect(fmt.Sprint(5*round), stored.Item["amount"].(*dbtypes.AttributeValueMemberN).Value)
		expectError[*dbtypes.ConditionalCheckFailedException](client.PutItem(ctx, &dynamodb.PutItemInput{
			TableName: table, Item: total, ConditionExpression: new("attribute_not_exists(id)"),
		}))
		Expect(round+1, len(Must(client.Scan(ctx, &dynamodb.ScanInput{TableName: table})).Items))
	}
}

func useSQSAndSNS(settings aws.Config) func(int) {
	queues, topics := sqs.NewFromConfig(settings), sns.NewFromConfig(settings)
	queue := Must(queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("jobs")})).QueueUrl
	attributes := Must(queues.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{
		QueueUrl: queue, AttributeNames: []sqstypes.QueueAttributeName{"QueueArn"},
	})).Attributes
	topic := Must(topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("news")})).TopicArn
	Must(topics.Subscribe(ctx, &sns.SubscribeInput{
		TopicArn: topic, Protocol: new("sqs"), Endpoint: new(attributes["QueueArn"]),
		Attributes: map[string]string{"RawMessageDelivery": "true"},
	}))
	return func(round int) {
		job, news := fmt.Sprint("job ", round), fmt.Sprint("news ", round)
		Must(queues.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: queue, MessageBody: &job}))
		Must(topics.Publish(ctx, &sns.PublishInput{TopicArn: topic, Message: &news}))
		var bodies []string
		for len(bodies) < 2 {
			reply := Must(queues.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue, WaitTimeSeconds: 5}))
			for _, message := range reply.Messages {
				bodies = append(bodies, *message.Body)
				Must(queues.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: queue, ReceiptHandle: message.ReceiptHandle}))
			}
		}
		slices.Sort(bodies)
		Expect([]string{job, news}, bodies)
		Expect(0, len(Must(queues.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue})).Messages))
		expectError[*sqstypes.QueueDoesNotExist](queues.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: new("missing")}))
	}
}

func useKinesis(settings aws.Config) func(int) {
	client := kinesis.NewFromConfig(settings)
	stream := new("rides")
	start := time.Now().Add(-time.Second)
	Must(client.CreateStream(ctx, &kinesis.CreateStreamInput{StreamName: stream, ShardCount: new(int32(1))}))
	return func(round int) {
		put := &kinesis.PutRecordInput{StreamName: stream, PartitionKey: new("driver"), Data: []byte{0, 255, byte(round)}}
		shard := Must(client.PutRecord(ctx, put)).ShardId
		iterator := Must(client.GetShardIterator(ctx, &kinesis.GetShardIteratorInput{
			StreamName: stream, ShardId: shard, ShardIteratorType: "AT_TIMESTAMP", Timestamp: &start,
		})).ShardIterator
		records := Must(client.GetRecords(ctx, &kinesis.GetRecordsInput{ShardIterator: iterator})).Records
		Expect(round, len(records))
		for position, record := range records {
			Expect([]byte{0, 255, byte(position + 1)}, record.Data)
			Expect(true, record.ApproximateArrivalTimestamp.After(start))
		}
		missing := &kinesis.ListShardsInput{StreamName: new("missing")}
		expectError[*kinesistypes.ResourceNotFoundException](client.ListShards(ctx, missing))
	}
}
