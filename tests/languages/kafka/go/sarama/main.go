// sarama, pinned to the version of Kafka in its argument: the admin client, a producer and committed offsets.
package main

import (
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	. "quickstart"
)

const topic, group = "sarama-orders", "sarama-readers"

func main() {
	config := sarama.NewConfig()
	config.Version = Must(sarama.ParseKafkaVersion(os.Args[1]))
	config.Producer.Return.Successes = true
	brokers := strings.Split(Env("KAFKA_BOOTSTRAP_SERVERS"), ",")
	retention := "60000"
	detail := sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1, ConfigEntries: map[string]*string{"retention.ms": &retention}}
	Check(Must(sarama.NewClusterAdmin(brokers, config)).CreateTopic(topic, &detail, false))
	round(brokers, config, 1, 3)
	AwaitKill()
	round(brokers, config, 2, 2)
	Done()
}

// round has a client of its own, because the admin client does not reopen a connection that has broken.
func round(brokers []string, config *sarama.Config, number int64, liveBrokers int) {
	client := Must(sarama.NewClient(brokers, config))
	admin := Must(sarama.NewClusterAdminFromClient(client))
	message := sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder("order")}
	_, offset, err := Must(sarama.NewSyncProducerFromClient(client)).SendMessage(&message)
	Check(err)
	Expect(number-1, offset)
	reader := Must(Must(sarama.NewConsumerFromClient(client)).ConsumePartition(topic, 0, offset))
	Expect("order", string((<-reader.Messages()).Value))
	Check(reader.Close())

	offsets := Must(sarama.NewOffsetManagerFromClient(group, client))
	Must(offsets.ManagePartition(topic, 0)).MarkOffset(number, "")
	offsets.Commit()
	Check(offsets.Close())
	committed := Must(admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: {0}}))
	Expect(number, committed.GetBlock(topic, 0).Offset)

	// The admin client does not retry if it picks a dead broker, which the metadata lists for 9 s, as in Kafka.
	for client.RefreshMetadata() != nil || len(client.Brokers()) > liveBrokers {
		time.Sleep(100 * time.Millisecond)
	}
	// ListTopics describes the configs of every topic, and keeps those that are not at their defaults.
	configs := Must(admin.ListTopics())[topic].ConfigEntries
	Expect(1, len(configs))
	Expect("60000", *configs["retention.ms"])
	Check(admin.AlterConfig(sarama.TopicResource, topic, configs, false))
	Check(admin.CreatePartitions(topic, 2, nil, true))
	Expect(1, len(Must(admin.DescribeConsumerGroups([]string{group}))))
	Check(admin.Close())
}
