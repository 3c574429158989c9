package main

import (
	"context"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
)

const (
	resourcePrefix = "/configmaps/"
	// With a fixed, small window, a member cannot finish a stream that the client has stopped reading.
	windowBytes = 64 << 10
)

var (
	resource  = core.Resource("configmaps")
	versioner = storage.APIObjectVersioner{}
	codec     = newCodec()
)

func newCodec() runtime.Codec {
	scheme := runtime.NewScheme()
	check(core.AddToScheme(scheme))
	format, version := protobuf.NewSerializer(scheme, scheme), core.SchemeGroupVersion
	return serializer.NewCodecFactory(scheme).CodecForVersions(format, format, version, version)
}

func newObject() runtime.Object { return &core.ConfigMap{} }
func newList() runtime.Object   { return &core.ConfigMapList{} }

// An apiServer is the storage of one API server for ConfigMaps, with the default feature gates.
type apiServer struct {
	storage.Interface
	client *kubernetes.Client
	// The calls of RangeStream that have delivered a chunk.
	streams atomic.Int64
	// A function sent here runs after the first chunk of the next such call, which waits for it.
	inMidStream chan func()
}

func connect(endpoint string) *apiServer {
	s := &apiServer{inMidStream: make(chan func(), 1)}
	options := []grpc.DialOption{grpc.WithChainStreamInterceptor(s.intercept), grpc.WithStaticStreamWindowSize(windowBytes)}
	s.client = must(kubernetes.New(clientv3.Config{Endpoints: []string{endpoint}, DialOptions: options}))
	s.Interface = must(etcd3.New(s.client, nil, codec, newObject, newList, nameOf, "/registry", resourcePrefix, resource,
		identity.NewEncryptCheckTransformer(), etcd3.NewDefaultLeaseManagerConfig(), etcd3.NewDefaultDecoder(codec, versioner), versioner))
	return s
}

// nameOf lets the watch cache do without the previous values of deleted objects.
func nameOf(key string) (name, namespace string, err error) {
	return strings.TrimPrefix(key, resourcePrefix), "", nil
}

// fillCache starts a watch cache, and waits until it is ready.
func (s *apiServer) fillCache() *cacher.Cacher {
	cache := must(cacher.NewCacherFromConfig(cacher.Config{
		Storage:             s,
		Versioner:           versioner,
		GroupResource:       resource,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		ResourcePrefix:      resourcePrefix,
		KeyFunc:             func(o runtime.Object) (string, error) { return resourcePrefix + o.(*core.ConfigMap).Name, nil },
		GetAttrsFunc:        storage.DefaultClusterScopedAttr,
		NewFunc:             newObject,
		NewListFunc:         newList,
		Codec:               codec,
	}))
	check(cache.Wait(ctx))
	return cache
}

func (s *apiServer) intercept(ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, description, connection, method, options...)
	if err != nil || method != "/etcdserverpb.KV/RangeStream" {
		return stream, err
	}
	return &observedStream{ClientStream: stream, server: s}, nil
}

type observedStream struct {
	grpc.ClientStream
	server   *apiServer
	hasBegun bool
}

func (o *observedStream) RecvMsg(message any) error {
	err := o.ClientStream.RecvMsg(message)
	if err == nil && !o.hasBegun {
		o.hasBegun = true
		o.server.streams.Add(1)
		select {
		case interrupt := <-o.server.inMidStream:
			interrupt()
		default:
		}
	}
	return err
}
