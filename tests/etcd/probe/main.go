// Command probe writes and reads at a steady rate with etcd's Go client library, until stdin closes.
//
//	probe INTERVAL ENDPOINT...
//
// It prints "write|read BEGIN END ok|failed" for each call, and "event WATCHER TIME" for each watch response.
// Times are in Unix milliseconds.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/metadata"
)

const (
	key      = "probe/go"
	timeout  = 2 * time.Second
	watchers = 6
)

func main() {
	interval, err := time.ParseDuration(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[2:], Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	// The watchers spread over the members only once all connections are up.
	time.AfterFunc(time.Second, func() {
		for number := range watchers {
			go watch(ctx, client, number)
		}
	})
	var calls sync.WaitGroup
	for ticker := time.NewTicker(interval); ctx.Err() == nil; <-ticker.C {
		calls.Go(func() {
			call("write", func(ctx context.Context) error { _, err := client.Put(ctx, key, ""); return err })
			call("read", func(ctx context.Context) error { _, err := client.Get(ctx, key); return err })
		})
	}
	calls.Wait()
}

func call(kind string, send func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	begin := time.Now()
	result := "ok"
	if send(ctx) != nil {
		result = "failed"
	}
	fmt.Println(kind, begin.UnixMilli(), time.Now().UnixMilli(), result)
}

// Watchers with different metadata have streams of their own.
func watch(ctx context.Context, client *clientv3.Client, number int) {
	for response := range client.Watch(metadata.AppendToOutgoingContext(ctx, "watcher", strconv.Itoa(number)), key) {
		if len(response.Events) > 0 {
			fmt.Println("event", number, time.Now().UnixMilli())
		}
	}
}
