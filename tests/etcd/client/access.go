package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func isSecure(endpoints []string) bool {
	return len(endpoints) > 0 && strings.HasPrefix(endpoints[0], "https:")
}

// Lets the client show a certificate and log in.
func secure(config *clientv3.Config) (err error) {
	folder := os.Getenv("CERTIFICATES")
	config.Username, config.Password = "app", "secret"
	config.TLS, err = transport.TLSInfo{
		TrustedCAFile: filepath.Join(folder, "ca.crt"),
		CertFile:      filepath.Join(folder, "nameless.crt"),
		KeyFile:       filepath.Join(folder, "nameless.key"),
	}.ClientConfig()
	return err
}

// What the user's role does not allow is refused, and so is a wrong password.
func refusals(ctx context.Context, client *clientv3.Client) error {
	nested := clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpDelete("forbidden")})
	for name, op := range map[string]clientv3.Op{
		"put":                clientv3.OpPut("forbidden", ""),
		"get":                clientv3.OpGet("forbidden"),
		"nested transaction": clientv3.OpTxn(nil, []clientv3.Op{nested}, nil),
	} {
		if _, err := client.Do(ctx, op); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return fmt.Errorf("a forbidden %s gave %v", name, err)
		}
	}
	first := <-client.Watch(ctx, prefix, clientv3.WithFromKey(), clientv3.WithCreatedNotify())
	if !strings.Contains(fmt.Sprint(first.Err()), "permission denied") {
		return fmt.Errorf("a forbidden watch began with %+v", first)
	}
	if _, err := client.Authenticate(ctx, "app", "wrong"); !errors.Is(err, rpctypes.ErrAuthFailed) {
		return fmt.Errorf("a wrong password gave %v", err)
	}
	return nil
}
