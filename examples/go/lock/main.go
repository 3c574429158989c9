// A fair lock with a fencing token: waits for its turn, then writes each line of its input to a shared resource.
//
// The package concurrency follows the same protocol as `etcdctl lock lock`, so the two exclude each other.
//
// A holder can lose its lease without noticing, for example while it is paused. So the resource remembers the
// greatest token that it has seen and rejects smaller ones. Here the resource is a key; it could be any database.
package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kvorum/examples/internal/cluster"
)

func main() {
	client := cluster.Connect()
	var session *concurrency.Session
	var token int64
	cluster.Retry(func(ctx context.Context) (err error) {
		// The session renews its lease in the background.
		session, err = concurrency.NewSession(client, concurrency.WithTTL(int(cluster.LeaseTTLSeconds())))
		if err != nil {
			return err
		}
		fmt.Println("waiting")
		if token, err = lock(ctx, session); err != nil {
			// If the revoke fails too, the lease expires.
			_ = session.Close()
		}
		return err
	})
	fmt.Println("locked with token", token)

	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		if !writeResource(client, token, input.Text()) {
			log.Fatalf("write rejected: fencing token %d is stale", token)
		}
		fmt.Println("wrote", input.Text())
	}
	// Closing the session revokes its lease, which deletes the key and so passes the lock on.
	if err := cmp.Or(session.Close(), input.Err()); err != nil {
		log.Fatal(err)
	}
}

// lock waits for the lock, and returns a number that is greater for each later holder.
func lock(ctx context.Context, session *concurrency.Session) (int64, error) {
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return 0, err
	}
	own, err := session.Client().Get(ctx, mutex.Key())
	if err != nil {
		return 0, err
	}
	if len(own.Kvs) == 0 {
		return 0, concurrency.ErrSessionExpired
	}
	return own.Kvs[0].CreateRevision, nil
}

// writeResource reports whether the resource has accepted the token. The write is safe to repeat.
func writeResource(client *clientv3.Client, token int64, value string) bool {
	// Values are compared as bytes, so the numbers need a fixed width.
	padded := fmt.Sprintf("%020d", token)
	var response *clientv3.TxnResponse
	cluster.Retry(func(ctx context.Context) (err error) {
		response, err = client.Txn(ctx).
			If(clientv3.Compare(clientv3.Value("resource/token"), ">", padded)).
			Else(clientv3.OpPut("resource/token", padded), clientv3.OpPut("resource/value", value)).
			Commit()
		return err
	})
	return !response.Succeeded
}
