// go-redis with its default options: commands, a pipeline, an optimistic transaction, a script and a stream.
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	client := redis.NewClient(Must(redis.ParseURL(Env("REDIS_URL"))))
	Check(client.XGroupCreateMkStream(ctx, "events", "workers", "0").Err())
	round(client, 1)
	AwaitKill()
	round(client, 2)
	Expect([]string{"job 1", "job 2"}, Must(client.LRange(ctx, "jobs", 0, -1).Result()))
	Done()
}

func round(client *redis.Client, number int) {
	label := fmt.Sprint(number)
	Check(client.Set(ctx, "greeting", "hello "+label, time.Hour).Err())
	Expect("hello "+label, Must(client.Get(ctx, "greeting").Result()))
	Expect[error](redis.Nil, client.Get(ctx, "missing").Err())
	Check(client.HSet(ctx, "user", "name", "Ann", "round", number).Err())
	Expect(map[string]string{"name": "Ann", "round": label}, Must(client.HGetAll(ctx, "user").Result()))

	Must(client.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for range 100 {
			pipe.Incr(ctx, "visits")
		}
		return nil
	}))
	script := redis.NewScript("return redis.call('get', KEYS[1])")
	Expect(100*number, Must(script.Run(ctx, client, []string{"visits"}).Int()))

	Check(client.Watch(ctx, func(tx *redis.Tx) error {
		length := Must(tx.LLen(ctx, "jobs").Result())
		_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
			return pipe.RPush(ctx, "jobs", fmt.Sprint("job ", length+1)).Err()
		})
		return err
	}, "jobs"))

	id := Must(client.XAdd(ctx, &redis.XAddArgs{Stream: "events", Values: []string{"round", label}}).Result())
	read := &redis.XReadGroupArgs{Group: "workers", Consumer: "one", Streams: []string{"events", ">"}}
	messages := Must(client.XReadGroup(ctx, read).Result())[0].Messages
	Expect([]redis.XMessage{{ID: id, Values: map[string]any{"round": label}}}, messages)
	Expect(1, Must(client.XAck(ctx, "events", "workers", id).Result()))

	subscription := client.Subscribe(ctx, "news")
	Must(subscription.Receive(ctx))
	Check(client.Publish(ctx, "news", label).Err())
	Expect(label, Must(subscription.ReceiveMessage(ctx)).Payload)
	Check(subscription.Close())
}
