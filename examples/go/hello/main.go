// The smallest client: writes a key and reads it back.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kvorum/examples/internal/cluster"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := greet(ctx, cluster.Endpoints()); err != nil {
		log.Fatal(err)
	}
}

func greet(ctx context.Context, endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := client.Put(ctx, "greeting", "hello"); err != nil {
		return err
	}
	response, err := client.Get(ctx, "greeting")
	if err != nil {
		return err
	}
	for _, pair := range response.Kvs {
		fmt.Printf("%s\n", pair.Value)
	}
	return nil
}
