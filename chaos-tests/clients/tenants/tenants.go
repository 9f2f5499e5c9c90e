// tenants.go SESSIONS: one session per tenant, until standard input ends or an error occurs.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	_ "github.com/lib/pq"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func runTenant(running context.Context, db *sql.DB, tenant string) {
	ctx := context.Background()
	// Unlike the pool, a Conn does not hide a lost connection by opening another.
	conn := must(db.Conn(ctx))
	defer conn.Close()
	must(conn.ExecContext(ctx, "SET ROLE app; SET search_path = shop"))
	must(conn.ExecContext(ctx, "SELECT set_config('app.tenant', $1, false)", tenant))
	count := must(conn.PrepareContext(ctx, "SELECT count(*) FROM orders"))
	for number := 1; running.Err() == nil; number++ {
		inTransaction := number%2 == 1
		if inTransaction {
			must(conn.ExecContext(ctx, "BEGIN"))
		}
		// lib/pq parses and executes the unnamed statement in separate round trips.
		must(conn.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", number))
		var rows int
		if err := count.QueryRow().Scan(&rows); err != nil || rows != number {
			log.Panicf("%s sees %d rows instead of %d: %v", tenant, rows, number, err)
		}
		if inTransaction {
			must(conn.ExecContext(ctx, "COMMIT"))
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func main() {
	// lib/pq requires TLS by default, which the proxy does not offer to its clients.
	db := must(sql.Open("postgres", "sslmode=disable"))
	running, stop := context.WithCancel(context.Background())
	var tenants sync.WaitGroup
	for index := 0; index < must(strconv.Atoi(os.Args[1])); index++ {
		tenants.Add(1)
		go func(tenant string) {
			defer tenants.Done()
			runTenant(running, db, tenant)
		}(fmt.Sprint("pq-", index))
	}
	must(io.Copy(io.Discard, os.Stdin))
	stop()
	tenants.Wait()
}
