// Command tracing makes requests with etcd's Go client under one trace, and receives that trace with the OTLP receiver
// of the OpenTelemetry Collector.
//
//	tracing COLLECTOR_ADDRESS ENDPOINT
//
// It prints each received span as a line of JSON, until its standard input is closed.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"google.golang.org/grpc"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

var output sync.Mutex

func printSpans(_ context.Context, traces ptrace.Traces) error {
	output.Lock()
	defer output.Unlock()
	for _, resource := range traces.ResourceSpans().All() {
		for _, scope := range resource.ScopeSpans().All() {
			for _, span := range scope.Spans().All() {
				check(json.NewEncoder(os.Stdout).Encode(map[string]any{
					"resource":   resource.Resource().Attributes().AsRaw(),
					"trace":      span.TraceID().String(),
					"id":         span.SpanID().String(),
					"parent":     span.ParentSpanID().String(),
					"name":       span.Name(),
					"kind":       span.Kind().String(),
					"status":     span.Status().Code().String(),
					"attributes": span.Attributes().AsRaw(),
				}))
			}
		}
	}
	return nil
}

func receive(ctx context.Context, address string) {
	factory := otlpreceiver.NewFactory()
	config := factory.CreateDefaultConfig().(*otlpreceiver.Config)
	config.Protocols.GRPC.GetOrInsertDefault().NetAddr.Endpoint = address
	sink := must(consumer.NewTraces(printSpans))
	receiver := must(factory.CreateTraces(ctx, receivertest.NewNopSettings(factory.Type()), config, sink))
	check(receiver.Start(ctx, componenttest.NewNopHost()))
}

// renew waits for the end of its stream. KeepAliveOnce closes and cancels it at once, so the server's status is a race.
func renew(ctx context.Context, client *clientv3.Client, lease clientv3.LeaseID) {
	stream := must(clientv3.RetryLeaseClient(client).LeaseKeepAlive(ctx))
	check(stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(lease)}))
	must(stream.Recv())
	check(stream.CloseSend())
	if _, err := stream.Recv(); err != io.EOF {
		log.Fatalf("the keepalive stream ended with %v", err)
	}
}

func makeRequests(ctx context.Context, client *clientv3.Client) {
	grant := etcdserverpb.LeaseGrantRequest{ID: 7, TTL: 60}
	lease := clientv3.LeaseID(must(clientv3.RetryLeaseClient(client).LeaseGrant(ctx, &grant)).ID)
	renew(ctx, client, lease)
	put := must(client.Put(ctx, "/a", "secret value"))
	must(client.Get(ctx, "/", clientv3.WithPrefix(), clientv3.WithLimit(3)))
	compare := clientv3.Compare(clientv3.Value("/a"), "=", "secret value")
	must(client.Txn(ctx).If(compare).Then(clientv3.OpPut("/b", "secret value", clientv3.WithLease(lease))).Commit())
	watching, cancel := context.WithCancel(ctx)
	<-client.Watch(watching, "/a", clientv3.WithRev(put.Header.Revision))
	cancel()
	must(client.Delete(ctx, "/a"))
	must(client.Revoke(ctx, lease))
	must(client.Compact(ctx, put.Header.Revision))
	must(client.UserAdd(ctx, "user", "secret password"))
	if _, err := client.Get(ctx, "/a", clientv3.WithRev(1)); err == nil {
		log.Fatal("a compacted revision was read")
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	receive(ctx, os.Args[1])
	exporter := must(otlptracegrpc.New(ctx, otlptracegrpc.WithInsecure(), otlptracegrpc.WithEndpoint(os.Args[1])))
	provider := sdk.NewTracerProvider(sdk.WithSyncer(exporter))
	handler := otelgrpc.NewClientHandler(
		otelgrpc.WithTracerProvider(provider), otelgrpc.WithPropagators(propagation.TraceContext{}))
	options := []grpc.DialOption{grpc.WithStatsHandler(handler)}
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[2:], DialOptions: options}))
	traced, root := provider.Tracer("test").Start(ctx, "requests")
	makeRequests(traced, client)
	check(client.Close())
	root.End()
	must(io.Copy(io.Discard, os.Stdin))
}
