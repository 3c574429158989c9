// Holds a lock and a watch over TLS as a user; see tests/client_tls/libraries.rs.
// The library renews tokens and resumes the watch by itself, unless a login fails meanwhile.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	config := must(clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints:   os.Args[1:],
		DialTimeout: time.Minute,
		Secure:      &clientv3.SecureConfig{Cacert: "ca.pem", Cert: "client.pem", Key: "client.key"},
		Auth:        &clientv3.AuthConfig{Username: "app", Password: "secret"},
	}, nil))
	client := must(clientv3.New(*config))
	session := must(concurrency.NewSession(client, concurrency.WithTTL(600)))
	lock := concurrency.NewMutex(session, "/locks/go")
	if err := lock.Lock(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("ready")
	revision := int64(1)
	follow := func() error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for response := range client.Watch(ctx, "/events", clientv3.WithRev(revision)) {
			if err := response.Err(); err != nil {
				return err
			}
			for _, event := range response.Events {
				held, err := client.Get(ctx, lock.Key())
				if err != nil {
					return err
				}
				lease, err := client.KeepAliveOnce(ctx, session.Lease())
				if err != nil {
					return err
				}
				fmt.Printf("%s: ttl %d, lock held %t\n", event.Kv.Value, lease.TTL, held.Count == 1)
				revision = event.Kv.ModRevision + 1
			}
		}
		return nil
	}
	for {
		log.Print("the watch ended: ", follow())
		time.Sleep(100 * time.Millisecond)
	}
}
