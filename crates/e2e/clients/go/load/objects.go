package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Values are slices of these random bytes.
var noise = func() string {
	bytes := make([]byte, 4<<20)
	must(rand.Read(bytes))
	return string(bytes)
}()

// An object is a key whose value follows from its version, so that any reader can verify it.
type object struct {
	key         string
	index, size int
	// Held during a write, so that writes never conflict.
	writing sync.Mutex
	// Of the last acknowledged write.
	version, revision atomic.Int64
}

func newObject(prefix string, index, size int) *object {
	return &object{key: fmt.Sprintf("%s%012d", prefix, index), index: index, size: size}
}

// An objectSet is sorted by key.
type objectSet []*object

// A prime, so that its multiples visit all positions in a scattered order.
const stride = 7919

func newObjects(prefix string, sizeMin, sizeMax int) objectSet {
	objects := make(objectSet, *keyCount)
	for i := range objects {
		objects[i] = newObject(prefix, i, sizeMin+i*stride%(sizeMax-sizeMin+1))
	}
	return objects
}

func (objects objectSet) pick(n int) *object {
	return objects[n*stride%len(objects)]
}

// create writes the first version of each object.
func (objects objectSet) create(clients clientPool) {
	const writers = 50
	inParallel(writers, func(writer int) {
		for i := writer; i < len(objects); i += writers {
			objects[i].compareAndPut(clients.pick(writer))
		}
	})
}

func (o *object) value(version int64) string {
	start := (o.index*stride + int(version)*o.size) % (len(noise) - o.size)
	return noise[start : start+o.size]
}

func (o *object) verify(kv *mvccpb.KeyValue) {
	if kv == nil || string(kv.Key) != o.key || string(kv.Value) != o.value(kv.Version) {
		log.Fatalf("%s: wrong key or value: %.200v", o.key, kv)
	}
}

func (o *object) get(client *clientv3.Client) (member uint64) {
	acknowledged := o.revision.Load()
	response := do(client, clientv3.OpGet(o.key)).Get()
	if len(response.Kvs) != 1 || response.Kvs[0].ModRevision < acknowledged {
		log.Fatalf("%s: a get missed the write at revision %d", o.key, acknowledged)
	}
	o.verify(response.Kvs[0])
	return response.Header.MemberId
}

func (o *object) put(client *clientv3.Client) (member uint64) {
	o.writing.Lock()
	defer o.writing.Unlock()
	header := do(client, clientv3.OpPut(o.key, o.value(o.version.Load()+1))).Put().Header
	o.acknowledge(header.Revision)
	return header.MemberId
}

// compareAndPut writes the next version the way that Kubernetes updates a resource.
func (o *object) compareAndPut(client *clientv3.Client, options ...clientv3.OpOption) (member uint64) {
	o.writing.Lock()
	defer o.writing.Unlock()
	response := do(client, clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(o.key), "=", o.revision.Load())},
		[]clientv3.Op{clientv3.OpPut(o.key, o.value(o.version.Load()+1), options...)},
		[]clientv3.Op{clientv3.OpGet(o.key)},
	)).Txn()
	if !response.Succeeded {
		log.Fatalf("%s: compare-and-put failed at revision %d", o.key, o.revision.Load())
	}
	o.acknowledge(response.Header.Revision)
	return response.Header.MemberId
}

func (o *object) acknowledge(revision int64) {
	if previous := o.revision.Swap(revision); revision <= previous {
		log.Fatalf("%s: a write got revision %d after %d", o.key, revision, previous)
	}
	o.version.Add(1)
}
