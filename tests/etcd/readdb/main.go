// Command readdb prints the keys with a prefix in a bbolt file. Like RKE2, it opens the file with etcd's storage
// libraries, without a WAL, and requires a consistent index.
//
//	readdb FILE PREFIX
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
)

func main() {
	file, prefix := os.Args[1], os.Args[2]
	database := backend.NewDefaultBackend(zap.NewNop(), file)
	if index, _ := schema.ReadConsistentIndex(database.ReadTx()); index == 0 {
		log.Fatal("the consistent index is 0")
	}
	lessor := lease.NewLessor(zap.NewNop(), database, nil, lease.LessorConfig{})
	store := mvcc.New(zap.NewNop(), database, lessor, mvcc.StoreConfig{})
	end := []byte(clientv3.GetPrefixRangeEnd(prefix))
	found, err := store.Range(context.Background(), []byte(prefix), end, mvcc.RangeOptions{})
	if err != nil {
		log.Fatal(err)
	}
	for i := range found.KVs {
		fmt.Printf("%s=%s\n", found.KVs[i].Key, found.KVs[i].Value)
	}
}
