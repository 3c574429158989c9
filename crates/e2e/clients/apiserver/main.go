// Command apiserver lists and watches through the storage layer and the watch cache of Kubernetes' API server.
// It exits at the first wrong object. After each step, it prints how many calls of RangeStream have delivered data.
// When it prints "kill the leader", it waits for a line of input.
//
//	apiserver LEADER FOLLOWER
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
)

const (
	// Together many chunks. The steps change the last objects, which a waiting stream has not sent yet.
	objectCount = 500
	objectBytes = 16 << 10
	pageObjects = 200
)

var (
	ctx        = context.Background()
	everything = storage.ListOptions{Recursive: true, Predicate: storage.Everything}
)

type scenario struct {
	leader, follower *apiServer
	objects          model
}

func main() {
	s := scenario{connect(os.Args[1]), connect(os.Args[2]), model{}}
	for number := range objectCount {
		s.objects.write(s.leader, number)
	}
	for _, step := range []func() string{s.listAll, s.listPages, s.watchList, s.compact, s.killLeader} {
		outcome := step()
		fmt.Printf("step: %s; streams: %d\n", outcome, s.leader.streams.Swap(0)+s.follower.streams.Swap(0))
	}
}

func (s scenario) listAll() string {
	before := maps.Clone(s.objects)
	s.follower.inMidStream <- func() { s.objects.write(s.leader, objectCount-1) }
	first := must(list(s.follower, everything))
	before.verify(first.Items)
	before.verify(must(list(s.leader, exactlyAt(first.ResourceVersion))).Items)
	s.objects.verify(must(list(s.follower, everything)).Items)
	return "lists"
}

func (s scenario) listPages() string {
	before, options := maps.Clone(s.objects), everything
	options.Predicate.Limit = pageObjects
	var items []core.ConfigMap
	var remaining []int64
	for {
		page := must(list(s.follower, options))
		items = append(items, page.Items...)
		if page.Continue == "" {
			before.verify(items)
			return fmt.Sprint("pages with remaining counts ", remaining)
		}
		remaining, options.Predicate.Continue = append(remaining, *page.RemainingItemCount), page.Continue
		s.objects.remove(s.leader, len(items))
	}
}

// Changes during the stream must come after the initial events, and only there.
func (s scenario) watchList() string {
	before, options := maps.Clone(s.objects), everything
	options.SendInitialEvents, options.Predicate.AllowWatchBookmarks = new(true), true
	var updated, removed *core.ConfigMap
	s.follower.inMidStream <- func() {
		updated, removed = s.objects.write(s.leader, objectCount-1), s.objects.remove(s.leader, objectCount-2)
	}
	watcher := must(s.follower.Watch(ctx, resourcePrefix, options))
	defer watcher.Stop()
	var items []core.ConfigMap
	for range before {
		items = append(items, *nextEvent(watcher, watch.Added))
	}
	before.verify(items)
	nextEvent(watcher, watch.Bookmark)
	verifyObject(nextEvent(watcher, watch.Modified), updated)
	verifyObject(nextEvent(watcher, watch.Deleted), removed)
	return "watch with initial events"
}

func (s scenario) compact() string {
	before := maps.Clone(s.objects)
	version := fmt.Sprint(must(s.follower.GetCurrentResourceVersion(ctx)))
	overwriteAndCompact := func() {
		// After a single write, a watch could still continue from the stream's revision.
		s.objects.write(s.follower, objectCount-1)
		revision := must(versioner.ObjectResourceVersion(s.objects.write(s.follower, objectCount-1)))
		must(s.follower.client.Compact(ctx, int64(revision), clientv3.WithCompactPhysical()))
	}
	s.follower.inMidStream <- overwriteAndCompact
	outcome := "expires"
	if result, err := list(s.follower, everything); !errors.IsResourceExpired(err) {
		before.verify(must(result, err).Items)
		outcome = "is complete"
	}
	if _, err := list(s.follower, exactlyAt(version)); !errors.IsResourceExpired(err) {
		log.Fatalf("a list at a compacted revision did not expire: %v", err)
	}

	// A cache must notice that it cannot watch from the revision of its first stream, and start a second one.
	relisted := make(chan struct{})
	s.follower.inMidStream <- func() {
		overwriteAndCompact()
		s.follower.inMidStream <- func() { close(relisted) }
	}
	cache := s.follower.fillCache()
	defer cache.Stop()
	<-relisted
	s.verifyCache(cache)
	return "compaction, during which a list " + outcome
}

// The leader dies while it fills a cache, a follower streams a list, and a watch is open.
func (s scenario) killLeader() string {
	options := everything
	options.ResourceVersion = fmt.Sprint(must(s.leader.GetCurrentResourceVersion(ctx)))
	watcher := must(s.leader.Watch(ctx, resourcePrefix, options))
	defer watcher.Stop()
	written := s.objects.write(s.leader, objectCount-1)
	verifyObject(nextEvent(watcher, watch.Modified), written)

	s.follower.inMidStream <- func() {
		fmt.Println("kill the leader")
		must(fmt.Scanln())
	}
	s.leader.inMidStream <- func() {
		s.objects.verify(must(list(s.follower, everything)).Items)
		written = s.objects.write(s.follower, objectCount-1)
		s.leader.client.SetEndpoints(os.Args[1:]...)
	}
	cache := s.leader.fillCache()
	defer cache.Stop()
	s.verifyCache(cache)
	verifyObject(nextEvent(watcher, watch.Modified), written)
	return "kill of the leader"
}

// verifyCache makes a consistent read. The last write is to another key, so the cache needs a progress notification.
func (s scenario) verifyCache(cache *cacher.Cacher) {
	check(cache.Wait(ctx))
	s.objects.write(s.follower, 0)
	must(s.follower.client.Put(ctx, "/registry/other", ""))
	s.objects.verify(must(list(cache, everything)).Items)
}

type lister interface {
	GetList(context.Context, string, storage.ListOptions, runtime.Object) error
}

func list(from lister, options storage.ListOptions) (*core.ConfigMapList, error) {
	result := &core.ConfigMapList{}
	return result, from.GetList(ctx, resourcePrefix, options, result)
}

func exactlyAt(version string) storage.ListOptions {
	options := everything
	options.ResourceVersion, options.ResourceVersionMatch = version, meta.ResourceVersionMatchExact
	return options
}

func nextEvent(watcher watch.Interface, expected watch.EventType) *core.ConfigMap {
	event := <-watcher.ResultChan()
	if event.Type != expected {
		log.Fatalf("got event %q, expected %q: %.400v", event.Type, expected, event.Object)
	}
	return event.Object.(*core.ConfigMap)
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
