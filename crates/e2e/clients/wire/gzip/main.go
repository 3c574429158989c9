// Command gzip puts and reads a value through the official gRPC library with compression, at the address in its
// argument, and prints what happened.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

func main() {
	connection, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	// Encode the fields as unknown fields, to avoid depending on etcd's message types.
	call := func(method string, fields ...[]byte) ([]byte, error) {
		var encoded []byte
		for index, field := range fields {
			encoded = protowire.AppendTag(encoded, protowire.Number(index+1), protowire.BytesType)
			encoded = protowire.AppendBytes(encoded, field)
		}
		var request, reply emptypb.Empty
		request.ProtoReflect().SetUnknown(encoded)
		err := connection.Invoke(context.Background(), "/etcdserverpb.KV/"+method, &request, &reply,
			grpc.UseCompressor(gzip.Name), grpc.WaitForReady(true))
		return reply.ProtoReflect().GetUnknown(), err
	}
	key, value := []byte("key"), bytes.Repeat([]byte("value"), 250_000)
	_, err = call("Put", key, value)
	fmt.Println("put:", err)
	_, err = call("Put", key, make([]byte, 50<<20))
	fmt.Println("oversized:", err)
	reply, err := call("Range", key)
	fmt.Println("range:", bytes.Contains(reply, value), err)
}
