// pgx with its default pool: a batch, cached prepared statements, COPY and a transaction that a failover ends.
package main

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	pool := Must(pgxpool.New(ctx, Env("DATABASE_URL")))
	Must(pool.Exec(ctx, "create table orders (id int primary key, note text)"))
	lost := Must(pool.Begin(ctx))
	Must(lost.Exec(ctx, "insert into orders values (-1, 'never committed')"))
	round(pool, 1)
	AwaitKill()
	Expect(true, lost.Commit(ctx) != nil)
	// The pool tests only a connection that has been idle for a second, so it can still hand out a broken one.
	for pool.Ping(ctx) != nil {
	}
	round(pool, 2)
	Done()
}

func round(pool *pgxpool.Pool, number int) {
	Check(pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		batch := &pgx.Batch{}
		for id := 100*number - 99; id < 100*number; id++ {
			batch.Queue("insert into orders values ($1, $2)", id, "café")
		}
		Check(tx.SendBatch(ctx, batch).Close())
		last := pgx.CopyFromRows([][]any{{100 * number, "café"}})
		Expect(1, Must(tx.CopyFrom(ctx, pgx.Identifier{"orders"}, []string{"id", "note"}, last)))
		return nil
	}))

	_, err := pool.Exec(ctx, "insert into orders values ($1)", 1)
	var duplicate *pgconn.PgError
	Expect(true, errors.As(err, &duplicate) && duplicate.Code == "23505")

	type order struct {
		ID   int
		Note string
	}
	rows := Must(pool.Query(ctx, "select id, note from orders order by id"))
	orders := Must(pgx.CollectRows(rows, pgx.RowToStructByName[order]))
	Expect(100*number, len(orders))
	for position, actual := range orders {
		Expect(order{position + 1, "café"}, actual)
	}
}
