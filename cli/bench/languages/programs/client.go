// go-redis, in the version that Debian has. `clients.py` describes the arguments, input and output.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	redis "gopkg.in/redis.v5"
	"shmcache"
)

func main() {
	var clients []*redis.Client
	for at, path := range os.Args[1:] {
		options := &redis.Options{Network: "unix", Addr: path}
		if at == 0 {
			options.Dialer = func() (net.Conn, error) { return shmcache.Dial(context.Background(), "unix", options.Addr) }
		}
		clients = append(clients, redis.NewClient(options))
	}
	keys, value := make([]string, 1000), strings.Repeat("v", 64)
	for at := range keys {
		keys[at] = fmt.Sprint("key:", at*7%1000)
	}
	works := map[string]func(*redis.Client, int) error{
		"get":  func(c *redis.Client, at int) error { return c.Get(keys[at%1000]).Err() },
		"set":  func(c *redis.Client, at int) error { return c.Set(keys[at%1000], value, 0).Err() },
		"mget": func(c *redis.Client, at int) error { return c.MGet(keys[at%100*10:][:10]...).Err() },
		"mix": func(c *redis.Client, at int) error {
			ten := keys[at%100*10:][:10]
			for _, key := range ten[:9] {
				c.Get(key)
			}
			return c.Set(ten[9], value, 0).Err()
		},
	}
	var target, calls int
	var work string
	for {
		if _, err := fmt.Scanln(&target, &work, &calls); err != nil {
			return
		}
		step, times := works[work], make([]int64, calls)
		for at := range times {
			began := time.Now()
			if err := step(clients[target], at); err != nil {
				panic(err)
			}
			times[at] = time.Since(began).Nanoseconds()
		}
		fmt.Println(shmcache.Stats().Local, strings.Trim(fmt.Sprint(times), "[]"))
	}
}
