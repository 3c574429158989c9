package main

import (
	"fmt"
	"log"
	"maps"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage"
)

// A model has the acknowledged state of each object, by name.
type model map[string]*core.ConfigMap

func objectName(number int) string { return fmt.Sprintf("map-%04d", number) }

// write creates or updates an object.
func (m model) write(s *apiServer, number int) *core.ConfigMap {
	name, written := objectName(number), &core.ConfigMap{}
	update := storage.SimpleUpdate(func(old runtime.Object) (runtime.Object, error) {
		object := old.(*core.ConfigMap)
		object.Name = name
		word := name + object.ResourceVersion
		object.Data = map[string]string{"text": strings.Repeat(word, objectBytes/len(word))}
		return object, nil
	})
	check(s.GuaranteedUpdate(ctx, resourcePrefix+name, written, true, nil, update, m.copyOf(name)))
	m[name] = written
	return written
}

func (m model) copyOf(name string) runtime.Object {
	if m[name] == nil {
		return newObject()
	}
	return m[name].DeepCopy()
}

func (m model) remove(s *apiServer, number int) *core.ConfigMap {
	name, removed := objectName(number), &core.ConfigMap{}
	check(s.Delete(ctx, resourcePrefix+name, removed, nil, storage.ValidateAllObjectFunc, nil, storage.DeleteOptions{}))
	delete(m, name)
	return removed
}

// verify exits unless the items are the model's, in the order of their names.
func (m model) verify(items []core.ConfigMap) {
	if len(items) != len(m) {
		log.Fatalf("got %d objects, expected %d", len(items), len(m))
	}
	for i, name := range slices.Sorted(maps.Keys(m)) {
		verifyObject(&items[i], m[name])
	}
}

func verifyObject(got, expected *core.ConfigMap) {
	if got.Name != expected.Name || got.ResourceVersion != expected.ResourceVersion || !maps.Equal(got.Data, expected.Data) {
		log.Fatalf("got %.400v, expected %.400v", got, expected)
	}
}
