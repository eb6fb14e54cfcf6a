// Command resolver registers servers in etcd, and expects the gRPC resolver of etcd's client to find them all.
//
// The library's bug: the resolver does not resume a watch that a compaction has cancelled, and stays stale for good.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.uber.org/zap"
	grpcresolver "google.golang.org/grpc/resolver"
)

const servers = 100

// connection stands for the gRPC connection that the resolver updates.
type connection struct {
	grpcresolver.ClientConn
	known atomic.Int64
}

func (c *connection) UpdateState(state grpcresolver.State) error {
	c.known.Store(int64(len(state.Endpoints)))
	return nil
}

func main() {
	urls := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")
	client := must(clientv3.New(clientv3.Config{Endpoints: urls, Logger: zap.NewNop()}))
	target, conn := grpcresolver.Target{URL: url.URL{Path: "shop"}}, &connection{}
	must(must(resolver.NewBuilder(client)).Build(target, conn, grpcresolver.BuildOptions{}))

	registry := must(endpoints.NewManager(client, "shop"))
	for registered := 0; registered < servers; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		server := endpoints.Endpoint{Addr: fmt.Sprintf("server-%d:443", registered)}
		if registry.AddEndpoint(ctx, "shop/"+server.Addr, server) == nil {
			registered++
		}
		cancel()
	}

	// The resolver gets a healthy cluster, and time to reconnect.
	must(http.Post(os.Getenv("DETCD_CONTROL")+"/heal", "", nil))
	for deadline := time.Now().Add(10 * time.Second); conn.known.Load() < servers; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("the resolver knows %d of %d servers", conn.known.Load(), servers)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
