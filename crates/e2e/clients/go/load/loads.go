package main

import (
	"log"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func runPuts(clients clientPool) *measurement {
	objects := newObjects(*prefix, *valueBytes, *valueBytes)
	before := currentRevision(clients[0])
	m := startMeasurement()
	puts := m.run(clients, func(client *clientv3.Client, n int) uint64 { return objects.pick(n).put(client) })
	if added := currentRevision(clients[0]) - before; added != puts {
		log.Fatalf("%d puts added %d revisions", puts, added)
	}
	return m
}

func runGets(clients clientPool) *measurement {
	objects := newObjects(*prefix, *valueBytes, *valueBytes)
	objects.create(clients)
	m := startMeasurement()
	m.run(clients, func(client *clientv3.Client, n int) uint64 { return objects.pick(n).get(client) })
	return m
}

// runWatchers measures puts while clients of the replicas watch single keys.
func runWatchers(clients clientPool) *measurement {
	const watchClients = 100
	objects := newObjects(*prefix, *valueBytes, *valueBytes)
	objects.create(clients)
	revision := currentRevision(clients[0])
	members := strings.Split(*replicas, ",")
	all := make([]*watcher, *watchers)
	inParallel(watchClients, func(n int) {
		client := connect(members[n%len(members)])
		for i := n; i < len(all); i += watchClients {
			all[i] = startWatcher(client, objectSet{objects[i*len(objects)/len(all)]}, revision)
		}
	})
	m := startMeasurement()
	m.run(clients, func(client *clientv3.Client, n int) uint64 { return objects.pick(n).put(client) })
	for _, w := range all {
		w.waitForAllEvents()
	}
	return m
}
