// Command steady writes and watches with etcd's Go client library until stdin closes, and reports failures.
//
//	steady ENDPOINT...
//
// Once the watch is created, it prints the endpoints that the cluster advertises. The last line is a JSON report.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	writers = 8
	prefix  = "steady/"
	// How long a write may take, and how long the watcher may need for what was written last.
	patience = 15 * time.Second
)

// report is what came of it all.
type report struct {
	Writes int64 `json:"writes"`
	// Failures has each error of a write.
	Failures []string `json:"failures"`
	Events   int64    `json:"events"`
	// Ends says why the watch ended before it was to, if it did.
	Ends []string `json:"ends"`
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "steady:", err)
		os.Exit(1)
	}
}

func run(endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		DialTimeout: patience,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	err = client.Sync(ctx)
	cancel()
	if err != nil {
		return err
	}
	named, err := json.Marshal(client.Endpoints())
	if err != nil {
		return err
	}

	var told report
	var lock sync.Mutex
	var events atomic.Int64
	watching, unwatch := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer unwatch()
	watched := make(chan struct{})
	responses := client.Watch(watching, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if first := <-responses; !first.Created {
		return fmt.Errorf("failed to create the watch: %v", first.Err())
	}
	fmt.Println(string(named))
	go func() {
		defer close(watched)
		for response := range responses {
			events.Add(int64(len(response.Events)))
			if err := response.Err(); err != nil && watching.Err() == nil {
				lock.Lock()
				told.Ends = append(told.Ends, err.Error())
				lock.Unlock()
			}
		}
		if watching.Err() == nil {
			lock.Lock()
			told.Ends = append(told.Ends, "the channel was closed")
			lock.Unlock()
		}
	}()

	var writes atomic.Int64
	var over atomic.Bool
	var all sync.WaitGroup
	for writer := range writers {
		all.Go(func() {
			key := prefix + strconv.Itoa(writer)
			for number := 0; !over.Load(); number++ {
				ctx, cancel := context.WithTimeout(context.Background(), patience)
				_, err := client.Put(ctx, key, strconv.Itoa(number))
				cancel()
				if err == nil {
					writes.Add(1)
					continue
				}
				lock.Lock()
				told.Failures = append(told.Failures, err.Error())
				lock.Unlock()
			}
		})
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	over.Store(true)
	all.Wait()
	for begin := time.Now(); events.Load() < writes.Load() && time.Since(begin) < patience; {
		time.Sleep(10 * time.Millisecond)
	}
	unwatch()
	<-watched
	told.Writes, told.Events = writes.Load(), events.Load()
	return json.NewEncoder(os.Stdout).Encode(told)
}
