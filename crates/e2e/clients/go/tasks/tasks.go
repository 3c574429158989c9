// Package tasks has the ten tasks of docs/client.md, for comparison. They only have to compile;
// the test own_client_fluent counts their lines.
package tasks

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func Connect(endpoints []string) (*clientv3.Client, error) {
	return clientv3.NewFromURLs(endpoints)
}

func WriteKey(ctx context.Context, client *clientv3.Client) (*clientv3.PutResponse, error) {
	return client.Put(ctx, "key", "value")
}

func ReadValue(ctx context.Context, client *clientv3.Client) ([]byte, error) {
	response, err := client.Get(ctx, "key")
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func ListPrefix(ctx context.Context, client *clientv3.Client) (*clientv3.GetResponse, error) {
	return client.Get(ctx, "dir/", clientv3.WithPrefix(), clientv3.WithLimit(10))
}

func DeletePrefix(ctx context.Context, client *clientv3.Client) (int64, error) {
	response, err := client.Delete(ctx, "dir/", clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	return response.Deleted, nil
}

func CompareAndSwap(ctx context.Context, client *clientv3.Client) (bool, error) {
	unchanged := clientv3.Compare(clientv3.Value("key"), "=", "value")
	response, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut("key", "new")).Commit()
	return err == nil && response.Succeeded, err
}

func WatchPrefix(ctx context.Context, client *clientv3.Client, start int64) ([]*clientv3.Event, error) {
	response := <-client.Watch(ctx, "dir/", clientv3.WithPrefix(), clientv3.WithRev(start))
	return response.Events, response.Err()
}

func WriteExpiringKey(ctx context.Context, client *clientv3.Client) (*clientv3.PutResponse, error) {
	lease, err := client.Grant(ctx, 600)
	if err != nil {
		return nil, err
	}
	return client.Put(ctx, "temporary", "value", clientv3.WithLease(lease.ID))
}

func HoldLock(ctx context.Context, client *clientv3.Client, work func()) error {
	session, err := concurrency.NewSession(client)
	if err != nil {
		return err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	work()
	return mutex.Unlock(ctx)
}

func BecomeLeader(ctx context.Context, client *clientv3.Client, work func()) error {
	session, err := concurrency.NewSession(client)
	if err != nil {
		return err
	}
	defer session.Close()
	election := concurrency.NewElection(session, "election")
	if err := election.Campaign(ctx, "me"); err != nil {
		return err
	}
	work()
	return election.Resign(ctx)
}
