// Liveness: each node renews a lease, and a monitor reports the nodes that come and go.
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kvorum/examples/internal/cluster"
)

func main() {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "beat":
		client := cluster.Connect()
		cluster.Retry(func(ctx context.Context) error { return beat(ctx, client, os.Args[2]) })
	case len(os.Args) == 2 && os.Args[1] == "monitor":
		monitor(cluster.Connect())
	default:
		log.Fatal("usage: heartbeat beat NAME | monitor")
	}
}

func beat(ctx context.Context, client *clientv3.Client, name string) error {
	lease, err := client.Grant(ctx, cluster.LeaseTTLSeconds())
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, "alive/"+name, "", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	// Do the node's work in this loop: if the work hangs, the heartbeats stop.
	for {
		if _, err := client.KeepAliveOnce(ctx, lease.ID); err != nil {
			return err
		}
		fmt.Println("beat")
		time.Sleep(time.Duration(lease.TTL) * time.Second / 3)
	}
}

func monitor(client *clientv3.Client) {
	var previous map[string]string
	cluster.Follow(client, "alive/", func(current map[string]string) {
		for name := range current {
			if _, found := previous[name]; !found {
				fmt.Println(name, "is up")
			}
		}
		for name := range previous {
			if _, found := current[name]; !found {
				fmt.Println(name, "is down")
			}
		}
		previous = maps.Clone(current)
	})
}
