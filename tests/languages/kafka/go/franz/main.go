// franz-go with its default options: a producer, a group that copies a topic in transactions, a consumer and kadm.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	. "quickstart"
)

const input, output = "franz-originals", "franz-copies"

var ctx = context.Background()

func options(more ...kgo.Opt) []kgo.Opt {
	seeds := kgo.SeedBrokers(strings.Split(Env("KAFKA_BOOTSTRAP_SERVERS"), ",")...)
	return append(more, seeds, kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)))
}

func main() {
	client := Must(kgo.NewClient(options()...))
	admin := kadm.NewClient(client)
	Check(Must(admin.CreateTopics(ctx, 4, -1, nil, input, output)).Error())
	var copied atomic.Int64
	go copyInTransactions(&copied)
	expected, count := produceAcrossKill(client, func() bool { return copied.Load() > 100 })
	for copied.Load() < count {
		time.Sleep(10 * time.Millisecond)
	}
	Expect(expected, consume(input, count))
	Expect(expected, consume(output, count))
	Expect(count, copied.Load())
	// kadm does not retry if it picks a dead broker, which the metadata lists for 9 s, as in Kafka.
	for len(client.DiscoveredBrokers()) > 2 {
		client.ForceMetadataRefresh()
		time.Sleep(100 * time.Millisecond)
	}
	lags := Must(admin.Lag(ctx, "franz-copier"))
	Check(lags.Error())
	Expect(0, lags["franz-copier"].Lag.Total())
	Done()
}

// produceAcrossKill produces numbers until after the kill. It returns those of each key, and their count.
func produceAcrossKill(client *kgo.Client, isUnderWay func() bool) (map[string][]string, int64) {
	var isKilled atomic.Bool
	var kill sync.Once
	var pending sync.WaitGroup
	numbers := map[string][]string{}
	count := int64(0)
	for afterKill := 0; afterKill < 200; count++ {
		key, value := fmt.Sprint("key", count%10), fmt.Sprint(count)
		numbers[key] = append(numbers[key], value)
		pending.Add(1)
		client.Produce(ctx, &kgo.Record{Topic: input, Key: []byte(key), Value: []byte(value)}, func(_ *kgo.Record, err error) {
			Check(err)
			pending.Done()
		})
		time.Sleep(5 * time.Millisecond)
		if isKilled.Load() {
			afterKill++
		} else if isUnderWay() {
			go kill.Do(func() {
				AwaitKill()
				isKilled.Store(true)
			})
		}
	}
	pending.Wait()
	return numbers, count
}

// copyInTransactions aborts every third transaction, after which the session reads the same records again.
func copyInTransactions(copied *atomic.Int64) {
	session := Must(kgo.NewGroupTransactSession(options(
		kgo.TransactionalID("franz-copier"), kgo.ConsumerGroup("franz-copier"), kgo.ConsumeTopics(input),
	)...))
	for round := 1; ; round++ {
		fetches := session.PollFetches(ctx)
		Check(fetches.Err())
		Check(session.Begin())
		var copies []*kgo.Record
		for _, record := range fetches.Records() {
			copies = append(copies, &kgo.Record{Topic: output, Key: record.Key, Value: record.Value})
		}
		Check(session.ProduceSync(ctx, copies...).FirstErr())
		if Must(session.End(ctx, round%3 != 0)) {
			copied.Add(int64(len(copies)))
		}
	}
}

// consume reads at least `count` committed records as a member of a group, and returns the values of each key.
func consume(topic string, count int64) map[string][]string {
	client := Must(kgo.NewClient(options(
		kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)...))
	defer client.Close()
	values := map[string][]string{}
	for count > 0 {
		fetches := client.PollFetches(ctx)
		Check(fetches.Err())
		for _, record := range fetches.Records() {
			values[string(record.Key)] = append(values[string(record.Key)], string(record.Value))
			count--
		}
	}
	Check(client.CommitUncommittedOffsets(ctx))
	return values
}
