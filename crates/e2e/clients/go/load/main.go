// Generates the loads of `bench suite clientv3`, and exits at the first failed call or wrong response.
//
// It writes its keys, prints "ready", and reads the start and end of the measurement, in nanoseconds from now.
// Afterwards it prints one line of JSON. The other side is crates/bench/src/suite/clientv3/generator.rs.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Limits each call, and the wait for the last events.
const timeout = time.Minute

var (
	kind        = flag.String("load", "", "put, get, kubernetes, watchers or leases")
	endpoints   = flag.String("endpoints", "", "comma-separated members; each client uses all of them")
	pinClients  = flag.Bool("pin-clients", false, "give each client only one of the members, in turn")
	clientCount = flag.Int("clients", 3, "number of clients")
	callers     = flag.Int("callers", 0, "concurrent callers in a closed loop, or concurrent grants in the leases load")
	rate        = flag.Int("rate", 0, "calls per second in an open loop")
	prefix      = flag.String("prefix", "/bench/", "key prefix, which must be unused")
	keyCount    = flag.Int("keys", 1000, "number of keys")
	valueBytes  = flag.Int("value-bytes", 256, "size of a value, except in the kubernetes load")
	watchers    = flag.Int("watchers", 0, "number of watchers in the watchers load")
	replicas    = flag.String("replicas", "", "comma-separated members that serve those watchers")
	leaseCount  = flag.Int("leases", 0, "number of leases in the leases load")
	leaseTTL    = flag.Int64("lease-ttl", 10, "TTL of those leases in seconds")
	caFile      = flag.String("trusted-ca-file", "", "CA of the members; enables TLS")
	certFile    = flag.String("cert-file", "", "client certificate")
	keyFile     = flag.String("key-file", "", "key of the client certificate")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	load := map[string]func(clientPool) *measurement{
		"put": runPuts, "get": runGets, "kubernetes": runKubernetes, "watchers": runWatchers, "leases": runLeases,
	}[*kind]
	if load == nil || *endpoints == "" || (*rate > 0) == (*callers > 0) {
		log.Fatal("expected --load, --endpoints, and either --rate or --callers; see --help")
	}
	if *kind == "leases" && *callers <= 0 {
		log.Fatal("the leases load needs --callers")
	}
	members := strings.Split(*endpoints, ",")
	clients := make(clientPool, *clientCount)
	for i := range clients {
		if *pinClients {
			clients[i] = connect(members[i%len(members)])
		} else {
			clients[i] = connect(members...)
		}
	}
	fmt.Printf("%s\n", must(json.Marshal(load(clients))))
	// Closing the connections costs the servers CPU, so wait until they have been measured.
	must(io.Copy(io.Discard, os.Stdin))
}

type clientPool []*clientv3.Client

func (pool clientPool) pick(n int) *clientv3.Client {
	return pool[n%len(pool)]
}

func connect(members ...string) *clientv3.Client {
	spec := clientv3.ConfigSpec{Endpoints: members, DialTimeout: timeout}
	if *caFile != "" {
		spec.Secure = &clientv3.SecureConfig{Cacert: *caFile, Cert: *certFile, Key: *keyFile}
	}
	client := must(clientv3.New(*must(clientv3.NewClientConfig(&spec, nil))))
	// The library connects lazily.
	currentRevision(client)
	return client
}

func do(client *clientv3.Client, op clientv3.Op) clientv3.OpResponse {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return must(client.Do(ctx, op))
}

func currentRevision(client *clientv3.Client) int64 {
	return do(client, clientv3.OpGet(*prefix)).Get().Header.Revision
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
