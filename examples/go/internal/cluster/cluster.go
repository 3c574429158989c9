// Package cluster has the code that the examples share: connecting, retrying and following a prefix.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Endpoints returns the addresses in ETCD_ENDPOINTS.
func Endpoints() []string {
	return strings.Split(cmp.Or(os.Getenv("ETCD_ENDPOINTS"), "127.0.0.1:2379"), ",")
}

// Connect creates a client for ETCD_ENDPOINTS, or exits.
func Connect() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: Endpoints(),
		// Pings detect a member that disappears without closing its connections.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// LeaseTTLSeconds returns LEASE_TTL: how long a silent process counts as alive.
func LeaseTTLSeconds() int64 {
	seconds, err := strconv.ParseInt(cmp.Or(os.Getenv("LEASE_TTL"), "5"), 10, 64)
	if err != nil {
		log.Fatalf("invalid LEASE_TTL: %v", err)
	}
	return seconds
}

// Retry repeats run until it succeeds.
func Retry(run func(context.Context) error) {
	for {
		// A member that is cut off from the leader ends streams instead of staying silent.
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		err := run(ctx)
		cancel()
		if err == nil {
			return
		}
		log.Printf("%v; retrying", err)
		time.Sleep(500 * time.Millisecond)
	}
}

// Follow calls onChange with all keys under prefix (without the prefix), now and after each change.
// The map is valid only during the call. Follow never returns.
func Follow(client *clientv3.Client, prefix string, onChange func(map[string]string)) {
	// Reading everything again also recovers from a compaction of missed events.
	Retry(func(ctx context.Context) error {
		current, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		entries := map[string]string{}
		for _, kv := range current.Kvs {
			entries[string(kv.Key[len(prefix):])] = string(kv.Value)
		}
		onChange(entries)

		next := clientv3.WithRev(current.Header.Revision + 1)
		for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), next) {
			if err := response.Err(); err != nil {
				return err
			}
			for _, event := range response.Events {
				name := string(event.Kv.Key[len(prefix):])
				if event.Type == clientv3.EventTypeDelete {
					delete(entries, name)
				} else {
					entries[name] = string(event.Kv.Value)
				}
			}
			onChange(entries)
		}
		return errors.New("the watch on the key prefix ended unexpectedly")
	})
}
