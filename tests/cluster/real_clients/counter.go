// counter MODE PORT...; see test_real_clients.py.
package main

import (
	"bufio"
	"fmt"
	"os"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
)

func main() {
	var addresses []string
	for _, port := range os.Args[2:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	pool := &redis.Pool{MaxIdle: 1, Dial: func() (redis.Conn, error) { return redis.Dial("tcp", addresses[0]) }}
	get := pool.Get
	if os.Args[1] == "cluster" {
		cluster := &redisc.Cluster{StartupNodes: addresses}
		get = func() redis.Conn {
			// It does not read the slots again by itself after a node has died.
			cluster.Refresh()
			connection, _ := redisc.RetryConn(cluster.Get(), 3, 100*time.Millisecond)
			return connection
		}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		connection := get()
		if count, err := redis.Int(connection.Do("INCR", lines.Text())); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println(count)
		}
		connection.Close()
	}
}
