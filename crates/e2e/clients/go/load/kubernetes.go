package main

import (
	"context"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	podBytesMin, podBytesMax = 2 << 10, 10 << 10
	getsPerSecond            = 100
	eventsPerSecond          = 20
	eventBytes               = 512
	pageKeys                 = 500
	// Both are far shorter than in Kubernetes, so that a run includes expiries and compactions.
	leaseSeconds = 5
	cycleMax     = 5 * time.Second
)

// runKubernetes treats each client as an API server. Only the updates of pods are timed and counted.
func runKubernetes(clients clientPool) *measurement {
	pods := newObjects(podPrefix(), podBytesMin, podBytesMax)
	pods.create(clients)
	var caches []*watcher
	for _, client := range clients {
		caches = append(caches, startWatcher(client, pods, listPods(client, pods)))
	}
	m := startMeasurement()
	var background sync.WaitGroup
	background.Go(func() { m.atRate(getsPerSecond, func(n int) { pods.pick(n).get(clients.pick(n)) }) })
	background.Go(func() { writeEvents(m, clients) })
	background.Go(func() { listAndCompact(m, clients, pods, caches) })
	m.run(clients, func(client *clientv3.Client, n int) uint64 { return pods.pick(n).compareAndPut(client) })
	background.Wait()
	for _, cache := range caches {
		cache.waitForAllEvents()
	}
	return m
}

func podPrefix() string {
	return *prefix + "pods/"
}

// writeEvents creates keys that expire. Those of one second share a lease.
func writeEvents(m *measurement, clients clientPool) {
	var lease atomic.Int64
	grant := func(client *clientv3.Client) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		lease.Store(int64(must(client.Grant(ctx, leaseSeconds)).ID))
	}
	grant(clients[0])
	m.atRate(eventsPerSecond, func(n int) {
		event := newObject(*prefix+"events/", n, eventBytes)
		event.compareAndPut(clients.pick(n), clientv3.WithLease(clientv3.LeaseID(lease.Load())))
		if (n+1)%eventsPerSecond == 0 {
			grant(clients.pick(n))
		}
	})
}

// listAndCompact lists at the start of each cycle, and compacts in its middle.
func listAndCompact(m *measurement, clients clientPool, pods objectSet, caches []*watcher) {
	window := m.until.Sub(m.from)
	cycle := min(cycleMax, window)
	var compacted int64
	for n := 0; time.Duration(n)*cycle < window; n++ {
		start := m.from.Add(time.Duration(n) * cycle)
		time.Sleep(time.Until(start))
		revision := listPods(clients.pick(n), pods)
		time.Sleep(time.Until(start.Add(cycle / 2)))
		// Compacting past a slow watcher would cancel it.
		for _, cache := range caches {
			revision = min(revision, cache.revision.Load())
		}
		if revision > compacted {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			must(clients.pick(n).Compact(ctx, revision))
			cancel()
			compacted = revision
		}
	}
}

// listPods reads all pages at the revision of the first, and returns that revision.
func listPods(client *clientv3.Client, remaining objectSet) (revision int64) {
	from, end := podPrefix(), clientv3.WithRange(clientv3.GetPrefixRangeEnd(podPrefix()))
	for len(remaining) > 0 {
		page := do(client, clientv3.OpGet(from, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))).Get()
		expected := min(pageKeys, len(remaining))
		if len(page.Kvs) != expected || int(page.Count) != len(remaining) || page.More != (expected < len(remaining)) {
			log.Fatalf("a page has %d of %d pods (more: %t), expected %d of %d",
				len(page.Kvs), page.Count, page.More, expected, len(remaining))
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for i, kv := range page.Kvs {
			remaining[i].verify(kv)
			if kv.ModRevision > revision {
				log.Fatalf("%s: a list at revision %d shows revision %d", kv.Key, revision, kv.ModRevision)
			}
		}
		from, remaining = remaining[expected-1].key+"\x00", remaining[expected:]
	}
	return revision
}
