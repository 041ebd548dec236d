// Append payments to a ledger with go-redis, and continue from its length after a crash. The naive version overlooks
// that the client sends a command again by default if its reply is lost.
package main

import (
	"context"
	"log"
	"os"
	"slices"

	"github.com/redis/go-redis/v9"
)

const appendAt = "if redis.call('llen', KEYS[1]) == tonumber(ARGV[1]) then redis.call('rpush', KEYS[1], ARGV[2]) end return 0"

var (
	ctx      = context.Background()
	payments = []string{"a", "b"}
)

func main() {
	client := redis.NewClient(must(redis.ParseURL(os.Getenv("REDIS_URL"))))
	if os.Args[1] == "work" {
		work(client, slices.Contains(os.Args, "--naive"))
	} else if ledger := must(client.LRange(ctx, "ledger", 0, -1).Result()); !slices.Equal(ledger, payments) {
		log.Fatalf("ledger: %v", ledger)
	}
}

func work(client *redis.Client, isNaive bool) {
	for next := int(must(client.LLen(ctx, "ledger").Result())); next < len(payments); next++ {
		if isNaive {
			must(client.RPush(ctx, "ledger", payments[next]).Result())
		} else {
			must(client.Eval(ctx, appendAt, []string{"ledger"}, next, payments[next]).Result())
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
