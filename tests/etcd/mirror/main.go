// Command mirror lists and watches a prefix with etcd's Go client library, as an informer does. It lists again only
// after a compaction error, and prints its keys as a line of JSON after each change.
//
//	mirror PREFIX ENDPOINT...
package main

import (
	"context"
	"encoding/json"
	"log"
	"maps"
	"os"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[2:], Logger: zap.NewNop()})
	for err == nil {
		err = follow(context.Background(), client, os.Args[1])
	}
	log.Fatal(err)
}

// follow returns nil when the revision that it waits for has been compacted.
func follow(ctx context.Context, client *clientv3.Client, prefix string) error {
	listed, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	keys := map[string]bool{}
	for _, kv := range listed.Kvs {
		keys[string(kv.Key)] = true
	}
	watch := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(listed.Header.Revision+1))
	for {
		if err := json.NewEncoder(os.Stdout).Encode(slices.Sorted(maps.Keys(keys))); err != nil {
			return err
		}
		response := <-watch
		if response.CompactRevision != 0 {
			return nil
		}
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(keys, string(event.Kv.Key))
			} else {
				keys[string(event.Kv.Key)] = true
			}
		}
	}
}
