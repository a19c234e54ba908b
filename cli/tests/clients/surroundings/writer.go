// Increments a key for ever through go-redis, and prints each result: writer standalone|sentinel ADDRESS...
package main

import (
	"fmt"
	"os"
	"time"

	"gopkg.in/redis.v5"
)

func connect(mode string, addresses []string) *redis.Client {
	if mode == "sentinel" {
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses})
	}
	return redis.NewClient(&redis.Options{Addr: addresses[0]})
}

func main() {
	client := connect(os.Args[1], os.Args[2:])
	for range time.Tick(20 * time.Millisecond) {
		if count, err := client.Incr(os.Args[1]).Result(); err != nil {
			fmt.Fprintln(os.Stderr, err)
		} else {
			fmt.Println("wrote", count)
		}
	}
}
