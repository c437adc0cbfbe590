// Calls a serving process with grpc-go, for serving_proxy_test.py.
//
//	go_client ADDRESS REQUEST_FILE REPLY_FILE
//
// The files hold an encoded LookupRequest and its LookupReply. The program
// prints one line for each kind of call, with the outcomes that it saw.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"sort"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	_ "google.golang.org/grpc/health" // enables healthCheckConfig
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// The client sends calls only while the named service is healthy.
const serviceConfig = `{"loadBalancingPolicy": "round_robin",
	"healthCheckConfig": {"serviceName": "paramo.v1.Serving"}}`

const callers = 4

// bytesCodec sends and receives messages that are already encoded.
type bytesCodec struct{}

func (bytesCodec) Name() string { return "proto" }

func (bytesCodec) Marshal(message interface{}) ([]byte, error) {
	return message.([]byte), nil
}

func (bytesCodec) Unmarshal(data []byte, message interface{}) error {
	*message.(*[]byte) = append([]byte(nil), data...)
	return nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// report makes `count` calls on each of several goroutines.
func report(name string, count int, call func() string) {
	var seen sync.Map
	var group sync.WaitGroup
	group.Add(callers)
	for i := 0; i < callers; i++ {
		go func() {
			defer group.Done()
			for j := 0; j < count; j++ {
				seen.Store(call(), true)
			}
		}()
	}
	group.Wait()
	var outcomes []string
	seen.Range(func(outcome, _ interface{}) bool {
		outcomes = append(outcomes, outcome.(string))
		return true
	})
	sort.Strings(outcomes)
	fmt.Printf("%s: %s\n", name, strings.Join(outcomes, "; "))
}

func main() {
	request, err := os.ReadFile(os.Args[2])
	must(err)
	expected, err := os.ReadFile(os.Args[3])
	must(err)
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure(),
		grpc.WithNoProxy(), grpc.WithDefaultServiceConfig(serviceConfig))
	must(err)
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	lookup := func(ctx context.Context, request []byte, options ...grpc.CallOption) func() string {
		options = append([]grpc.CallOption{grpc.ForceCodec(bytesCodec{})}, options...)
		return func() string {
			var reply []byte
			err := connection.Invoke(ctx, "/paramo.v1.Serving/Lookup", request, &reply, options...)
			if err != nil {
				return status.Code(err).String() + " " + status.Convert(err).Message()
			}
			if !bytes.Equal(reply, expected) {
				return "wrong rows"
			}
			return "OK"
		}
	}
	large := metadata.AppendToOutgoingContext(ctx, "large", strings.Repeat("x", 100000))
	report("plain", 100, lookup(ctx, request))
	report("gzip", 10, lookup(ctx, request, grpc.UseCompressor(gzip.Name)))
	report("oversized", 10, lookup(ctx, make([]byte, 5<<20)))
	report("metadata", 1, lookup(large, request))
	report("afterwards", 100, lookup(ctx, request))
}
