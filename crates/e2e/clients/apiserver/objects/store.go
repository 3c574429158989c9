package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"
)

const (
	namespaces = 100
	// The default of kubectl's --chunk-size.
	pageObjects = 500
	txnObjects  = 125
	ownedFields = `{"f:metadata":{"f:labels":{".":{},"f:app":{},"f:team":{}}},"f:spec":{"f:containers":{"k:{\"name\":\"web\"}":` +
		`{".":{},"f:env":{},"f:image":{},"f:name":{},"f:resources":{".":{},"f:requests":{".":{},"f:cpu":{},"f:memory":{}}}}}}}`
)

var codec = protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)

func connect(endpoint string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}}))
}

func fill(endpoint string, count int) {
	client := connect(endpoint)
	var puts []clientv3.Op
	for number := range count {
		folder, value := realisticObject(number)
		puts = append(puts, clientv3.OpPut(fmt.Sprintf("/registry/%s/%s/%s", folder, namespaceOf(number), nameOf(number)), string(value)))
		if len(puts) == txnObjects || number == count-1 {
			must(client.Txn(context.Background()).Then(puts...).Commit())
			puts = nil
		}
	}
}

func namespaceOf(number int) string { return "team-" + strconv.Itoa(number/10%namespaces) }
func nameOf(number int) string      { return "web-" + strconv.Itoa(number) }

// realisticObject makes six Pods, two ConfigMaps, a Secret and a custom resource out of ten numbers.
func realisticObject(number int) (folder string, value []byte) {
	now, fields := metav1.Now(), &metav1.FieldsV1{}
	check(fields.UnmarshalJSON([]byte(ownedFields)))
	metadata := metav1.ObjectMeta{
		Name: nameOf(number), Namespace: namespaceOf(number), CreationTimestamp: now,
		UID:    types.UID(fmt.Sprintf("%016x-%016x", rand.Uint64(), rand.Uint64())),
		Labels: map[string]string{"app": "web", "team": namespaceOf(number)},
		ManagedFields: []metav1.ManagedFieldsEntry{
			{Manager: "kubectl", Operation: "Update", APIVersion: "v1", Time: &now, FieldsType: "FieldsV1", FieldsV1: fields},
		},
	}
	typeOf := func(kind string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: kind} }
	switch number % 10 {
	case 0:
		spec := map[string]any{"size": number, "tags": []string{"blue", "010"}}
		widget := map[string]any{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": spec}
		return "example.com/widgets", must(json.Marshal(widget))
	case 1:
		data := map[string][]byte{"password": []byte(metadata.UID)}
		return "secrets", must(runtime.Encode(codec, &core.Secret{TypeMeta: typeOf("Secret"), ObjectMeta: metadata, Data: data}))
	case 2, 3:
		data := map[string]string{"open": "yes", "server.conf": "listen 80;\nroot /srv/www;\nworkers 4;\n"}
		return "configmaps", must(runtime.Encode(codec, &core.ConfigMap{TypeMeta: typeOf("ConfigMap"), ObjectMeta: metadata, Data: data}))
	}
	requests := core.ResourceList{"cpu": resource.MustParse("100m"), "memory": resource.MustParse("64Mi")}
	container := core.Container{
		Name: "web", Image: "nginx:1.27", Resources: core.ResourceRequirements{Requests: requests},
		Env: []core.EnvVar{{Name: "PORT", Value: "80"}, {Name: "MODE", Value: "production"}},
	}
	pod := core.Pod{TypeMeta: typeOf("Pod"), ObjectMeta: metadata}
	pod.Spec = core.PodSpec{Containers: []core.Container{container}, NodeName: "node-1", RestartPolicy: "Always"}
	for _, name := range []core.PodConditionType{core.PodScheduled, core.PodInitialized, core.PodReady} {
		pod.Status.Conditions = append(pod.Status.Conditions, core.PodCondition{Type: name, Status: "True", LastTransitionTime: now})
	}
	return "pods", must(runtime.Encode(codec, &pod))
}

// list sends the requests that an API server sends for a paged list that its cache does not answer.
func list(endpoint, prefix string, prints bool) {
	client, start, revision := connect(endpoint), prefix, int64(0)
	for {
		page := must(client.Get(context.Background(), start,
			clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), clientv3.WithLimit(pageObjects), clientv3.WithRev(revision)))
		for _, pair := range page.Kvs {
			if prints {
				printYAML(pair.Value, pair.ModRevision)
			}
			start = string(pair.Key) + "\x00"
		}
		if !page.More {
			return
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
	}
}

func printYAML(value []byte, revision int64) {
	var decoder runtime.Decoder = codec
	if value[0] == '{' {
		decoder = unstructured.UnstructuredJSONScheme
	}
	object := must(runtime.Decode(decoder, value))
	must(meta.Accessor(object)).SetResourceVersion(strconv.FormatInt(revision, 10))
	must(out.WriteString("---\n"))
	must(out.Write(must(yaml.Marshal(object))))
}
