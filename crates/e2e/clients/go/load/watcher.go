package main

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A watcher verifies that it sees each change of its objects once and in order.
type watcher struct {
	objects objectSet
	// Of the last event.
	revision atomic.Int64
	events   atomic.Int64
}

// startWatcher watches adjacent objects, which must all have their first version at the revision.
func startWatcher(client *clientv3.Client, objects objectSet, revision int64) *watcher {
	options := []clientv3.OpOption{clientv3.WithRev(revision + 1), clientv3.WithPrevKV(), clientv3.WithCreatedNotify()}
	if len(objects) > 1 {
		options = append(options, clientv3.WithRange(objects[len(objects)-1].key+"\x00"))
	}
	deadline := time.AfterFunc(timeout, func() { log.Fatal("timed out creating a watcher") })
	defer deadline.Stop()
	responses := client.Watch(clientv3.WithRequireLeader(context.Background()), objects[0].key, options...)
	if first := <-responses; !first.Created {
		log.Fatal("cannot create a watcher: ", first.Err())
	}
	w := &watcher{objects: objects}
	w.revision.Store(revision)
	go w.verifyEvents(responses)
	return w
}

func (w *watcher) verifyEvents(responses clientv3.WatchChan) {
	byKey := map[string]*object{}
	for _, o := range w.objects {
		byKey[o.key] = o
	}
	for response := range responses {
		for _, event := range must(response.Events, response.Err()) {
			kv, o := event.Kv, byKey[string(event.Kv.Key)]
			if o == nil || kv.ModRevision <= w.revision.Load() || event.PrevKv.GetVersion() != kv.Version-1 {
				log.Fatalf("unexpected event after revision %d: %.200v", w.revision.Load(), kv)
			}
			o.verify(kv)
			o.verify(event.PrevKv)
			w.revision.Store(kv.ModRevision)
			w.events.Add(1)
		}
	}
	log.Fatal("a watch ended early")
}

// waitForAllEvents must be called after the last write.
func (w *watcher) waitForAllEvents() {
	var expected int64
	for _, o := range w.objects {
		expected += o.version.Load() - 1
	}
	for started := time.Now(); w.events.Load() != expected; time.Sleep(time.Millisecond) {
		if time.Since(started) > timeout {
			log.Fatalf("a watcher got %d events, expected %d", w.events.Load(), expected)
		}
	}
}
