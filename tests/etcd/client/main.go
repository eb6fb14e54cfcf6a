// Command client tests typical application usage of etcd's Go client library, and reports failures.
//
//	client [steady] ENDPOINT...
//
// The endpoints must be members of one cluster that accepts 16 MiB requests. With steady, it watches, writes and renews
// a lease for 30 seconds, during which members may restart one by one.
// For https endpoints, it uses a client certificate from the directory $CERTIFICATES and a restricted user.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	prefix = "clients/go/"
	large  = 10 << 20
	many   = 1000
)

type step struct {
	name string
	run  func(context.Context, *clientv3.Client) error
}

func main() {
	endpoints := os.Args[1:]
	steps := []step{
		{"basics", basics},
		{"lease", lease},
		{"calls that end early", endEarly},
		{"a large value", largeValue},
		{"calls at once", callsAtOnce},
		{"watches at once", watchesAtOnce},
	}
	done := fmt.Sprintf("basics, deadline, cancellation, %d MiB both ways, %d calls and %d watches at once",
		large>>20, many, many)
	if len(endpoints) > 0 && endpoints[0] == "steady" {
		endpoints = endpoints[1:]
		steps = []step{{"steady", steady}}
		done = fmt.Sprintf("a lease and a watch outlasted %v", steadyTime)
	}
	if isSecure(endpoints) {
		steps = append(steps, step{"refusals", refusals})
		done += ", refusals"
	}
	if err := run(endpoints, steps); err != nil {
		fmt.Fprintln(os.Stderr, "client:", err)
		os.Exit(1)
	}
	fmt.Println(done)
}

func run(endpoints []string, steps []step) error {
	config := clientv3.Config{
		Endpoints:          endpoints,
		DialTimeout:        10 * time.Second,
		MaxCallSendMsgSize: 2 * large,
		Logger:             zap.NewNop(),
	}
	if isSecure(endpoints) {
		if err := secure(&config); err != nil {
			return err
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, one := range steps {
		if err := one.run(ctx, client); err != nil {
			return fmt.Errorf("%s: %w", one.name, err)
		}
	}
	_, err = client.Delete(ctx, prefix, clientv3.WithPrefix())
	return err
}

func basics(ctx context.Context, client *clientv3.Client) error {
	key := prefix + "key"
	watching, unwatch := context.WithCancel(ctx)
	defer unwatch()
	events := client.Watch(watching, key, clientv3.WithCreatedNotify())
	if created := <-events; !created.Created {
		return fmt.Errorf("the watch began with %+v", created)
	}
	if _, err := client.Put(ctx, key, "one"); err != nil {
		return err
	}
	if err := expect(ctx, client, key, "one"); err != nil {
		return err
	}
	changed, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value(key), "=", "one")).
		Then(clientv3.OpPut(key, "two")).
		Commit()
	if err != nil || !changed.Succeeded {
		return fmt.Errorf("the transaction gave %+v, %v", changed, err)
	}
	deleted, err := client.Delete(ctx, key)
	if err != nil || deleted.Deleted != 1 {
		return fmt.Errorf("the deletion gave %+v, %v", deleted, err)
	}
	var seen []string
	for len(seen) < 3 {
		response, open := <-events
		if !open || response.Err() != nil {
			return fmt.Errorf("the watch ended after %v: %v", seen, response.Err())
		}
		for _, event := range response.Events {
			seen = append(seen, event.Type.String()+string(event.Kv.Value))
		}
	}
	if got := fmt.Sprint(seen); got != "[PUTone PUTtwo DELETE]" {
		return fmt.Errorf("the watch saw %s", got)
	}
	return nil
}

// A key outlives its lease's time to live while that is kept alive, and goes with the lease.
func lease(ctx context.Context, client *clientv3.Client) error {
	key := prefix + "leased"
	granted, err := client.Grant(ctx, 2)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, key, "here", clientv3.WithLease(granted.ID)); err != nil {
		return err
	}
	renewals, err := client.KeepAlive(ctx, granted.ID)
	if err != nil {
		return err
	}
	for begin := time.Now(); time.Since(begin) < 4*time.Second; {
		if renewal := <-renewals; renewal == nil {
			return errors.New("the lease was not kept alive")
		}
	}
	if err := expect(ctx, client, key, "here"); err != nil {
		return err
	}
	if _, err := client.Revoke(ctx, granted.ID); err != nil {
		return err
	}
	left, err := client.Get(ctx, key)
	if err != nil || left.Count != 0 {
		return fmt.Errorf("the key of a revoked lease: %+v, %v", left, err)
	}
	return nil
}

// Who gives up waiting for a lock gets the code that says why, and does not stand in the way of the next one.
func endEarly(ctx context.Context, client *clientv3.Client) error {
	locks := v3lockpb.NewLockClient(client.ActiveConnection())
	request := &v3lockpb.LockRequest{Name: []byte(prefix + "lock")}
	held, err := locks.Lock(ctx, request)
	if err != nil {
		return err
	}
	soon, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := locks.Lock(soon, request); status.Code(err) != codes.DeadlineExceeded {
		return fmt.Errorf("a lock that is taken, with a deadline: %v", err)
	}
	cancelled, cancel := context.WithCancel(ctx)
	time.AfterFunc(300*time.Millisecond, cancel)
	if _, err := locks.Lock(cancelled, request); status.Code(err) != codes.Canceled {
		return fmt.Errorf("a lock that is taken, cancelled: %v", err)
	}
	if _, err := locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}); err != nil {
		return err
	}
	// tests/clients/run says what is forgiven.
	if os.Getenv("FORGIVING") != "" {
		return nil
	}
	next, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if _, err := locks.Lock(next, request); err != nil {
		return fmt.Errorf("a lock that is free again: %w", err)
	}
	return nil
}

func largeValue(ctx context.Context, client *clientv3.Client) error {
	key := prefix + "large"
	value := bytes.Repeat([]byte("0123456789abcdef"), large/16)
	if _, err := client.Put(ctx, key, string(value)); err != nil {
		return err
	}
	return expect(ctx, client, key, string(value))
}

func callsAtOnce(ctx context.Context, client *clientv3.Client) error {
	return atOnce(func(number int) error {
		key, value := prefix+"call/"+strconv.Itoa(number), strconv.Itoa(number)
		if _, err := client.Put(ctx, key, value); err != nil {
			return err
		}
		return expect(ctx, client, key, value)
	})
}

// The library has one stream for all watches whose metadata is equal, so each gets its own.
func watchesAtOnce(ctx context.Context, client *clientv3.Client) error {
	key := prefix + "watched"
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watches := make([]clientv3.WatchChan, many)
	err := atOnce(func(number int) error {
		own := metadata.AppendToOutgoingContext(ctx, "number", strconv.Itoa(number))
		watches[number] = client.Watch(own, key, clientv3.WithCreatedNotify())
		if created := <-watches[number]; !created.Created {
			return fmt.Errorf("the watch began with %+v: %v", created, created.Err())
		}
		return nil
	})
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, key, "seen"); err != nil {
		return err
	}
	return atOnce(func(number int) error {
		response := <-watches[number]
		if len(response.Events) != 1 || string(response.Events[0].Kv.Value) != "seen" {
			return fmt.Errorf("the watch saw %+v", response)
		}
		return nil
	})
}

// Runs the call many times at once, and gives the first error.
func atOnce(call func(number int) error) error {
	results := make(chan error, many)
	for number := range many {
		go func() { results <- call(number) }()
	}
	var failures []error
	for range many {
		if err := <-results; err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("%d of %d failed, the first: %w", len(failures), many, failures[0])
	}
	return nil
}

func expect(ctx context.Context, client *clientv3.Client, key, value string) error {
	got, err := client.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value {
		return fmt.Errorf("%s has other contents than what was put there", key)
	}
	return nil
}
