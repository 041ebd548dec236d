// rueidis with its default options, which turn on CLIENT TRACKING: a cached read must follow another client's writes.
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/rueidis"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	reader := Must(rueidis.NewClient(rueidis.MustParseURL(Env("REDIS_URL"))))
	writer := Must(rueidis.NewClient(rueidis.MustParseURL(Env("REDIS_URL"))))
	round(reader, writer, 1)
	AwaitKill()
	round(reader, writer, 2)
	Done()
}

func round(reader, writer rueidis.Client, number int) {
	read := func() rueidis.RedisResult {
		return reader.DoCache(ctx, reader.B().Get().Key("price").Cache(), time.Hour)
	}
	for step := range 20 {
		price := fmt.Sprint(number, ".", step)
		// rueidis repeats only reads, so a write can fail on a connection that a kill has broken.
		await(func() bool { return writer.Do(ctx, writer.B().Set().Key("price").Value(price).Build()).Error() == nil })
		// A goroutine of the client applies the invalidation, so the first read may still be old.
		await(func() bool { value, _ := read().ToString(); return value == price })
		await(func() bool { return read().IsCacheHit() })
	}
}

// await panics unless a condition holds long before a cached value expires.
func await(condition func() bool) {
	for deadline := time.Now().Add(30 * time.Second); !condition(); time.Sleep(time.Millisecond) {
		Expect(true, time.Now().Before(deadline))
	}
}
