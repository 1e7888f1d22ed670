// Puts or gets keys with etcd's own client, each caller in a loop.
// Prints the time of the run, and then that of each call, in nanoseconds.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	random "math/rand/v2"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const connections, putsPerTxn, timeout = 8, 100, time.Minute

var (
	address = flag.String("address", "", "client address of the leader")
	put     = flag.Bool("put", false, "put keys instead of getting them")
	clients = flag.Int("clients", 1, "concurrent callers")
	keys    = flag.Int("keys", 1, "number of keys")
	bytes   = flag.Int("bytes", 256, "size of a value")
	length  = flag.Duration("time", time.Second, "length of the run")
)

func check[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func key(number int) string { return fmt.Sprintf("key-%08d", number) }

func value() string {
	data := make([]byte, *bytes)
	check(rand.Read(data))
	return string(data)
}

// fill writes all keys, unless an earlier run has done so.
func fill(ctx context.Context, client *clientv3.Client) {
	if check(client.Get(ctx, key(*keys-1))).Count > 0 {
		return
	}
	for first := 0; first < *keys; first += putsPerTxn {
		var puts []clientv3.Op
		for number := first; number < min(first+putsPerTxn, *keys); number++ {
			puts = append(puts, clientv3.OpPut(key(number), value()))
		}
		check(client.Txn(ctx).Then(puts...).Commit())
	}
}

func call(client *clientv3.Client) {
	// A deadline would cost each call a header and a timer.
	ctx, name := context.Background(), key(random.IntN(*keys))
	if *put {
		check(client.Put(ctx, name, value()))
	} else if check(client.Get(ctx, name)).Count != 1 {
		log.Fatal(name, " is missing")
	}
}

func main() {
	flag.Parse()
	time.AfterFunc(*length+timeout, func() { log.Fatal("the server doesn't answer") })
	pool := make([]*clientv3.Client, connections)
	for at := range pool {
		pool[at] = check(clientv3.New(clientv3.Config{Endpoints: []string{*address}}))
		fill(context.Background(), pool[at])
	}
	var callers sync.WaitGroup
	latencies, begin := make([][]time.Duration, *clients), time.Now()
	for at := range latencies {
		callers.Add(1)
		go func() {
			defer callers.Done()
			for asked := time.Now(); asked.Sub(begin) < *length; asked = time.Now() {
				call(pool[at%connections])
				latencies[at] = append(latencies[at], time.Since(asked))
			}
		}()
	}
	callers.Wait()
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()
	fmt.Fprintln(out, time.Since(begin).Nanoseconds())
	for _, ofCaller := range latencies {
		for _, latency := range ofCaller {
			fmt.Fprintln(out, latency.Nanoseconds())
		}
	}
}
