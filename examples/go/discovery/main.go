// Service discovery: backends register under a lease, and a balancer calls the live ones in turn.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kvorum/examples/internal/cluster"
)

const callTimeout = 2 * time.Second

func main() {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "serve":
		log.Fatal(serve(cluster.Connect(), os.Args[2]))
	case len(os.Args) == 2 && os.Args[1] == "balance":
		balance(cluster.Connect())
	default:
		log.Fatal("usage: discovery serve NAME | balance")
	}
}

// serve answers each connection with the backend's name.
func serve(client *clientv3.Client, name string) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	go cluster.Retry(func(ctx context.Context) error {
		return register(ctx, client, name, listener.Addr().String())
	})
	for {
		connection, err := listener.Accept()
		if err != nil {
			return err
		}
		fmt.Fprint(connection, name)
		connection.Close()
	}
}

func register(ctx context.Context, client *clientv3.Client, name, address string) error {
	ttl := concurrency.WithTTL(int(cluster.LeaseTTLSeconds()))
	session, err := concurrency.NewSession(client, ttl, concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, "services/"+name, address, clientv3.WithLease(session.Lease())); err != nil {
		return err
	}
	fmt.Println("registered")
	<-session.Done()
	return errors.New("lost the lease that keeps this service registered")
}

func balance(client *clientv3.Client) {
	var addresses atomic.Pointer[[]string]
	addresses.Store(&[]string{})
	go cluster.Follow(client, "services/", func(backends map[string]string) {
		current := slices.Sorted(maps.Values(backends))
		addresses.Store(&current)
		fmt.Println("backends:", slices.Sorted(maps.Keys(backends)))
	})
	for range time.Tick(500 * time.Millisecond) {
		for _, address := range *addresses.Load() {
			// A dead backend stays listed until its lease expires.
			if name, err := call(address); err != nil {
				fmt.Println("skipped", address)
			} else {
				fmt.Printf("reply from %s\n", name)
			}
		}
	}
}

func call(address string) ([]byte, error) {
	connection, err := net.DialTimeout("tcp", address, callTimeout)
	if err != nil {
		return nil, err
	}
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(callTimeout))
	return io.ReadAll(connection)
}
