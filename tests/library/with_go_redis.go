// go-redis with its adapter. The argument is a port or a Unix socket.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	redis "gopkg.in/redis.v5"
	"shmcache"
)

func check(found, expected interface{}) {
	if found != expected {
		panic(fmt.Sprint(found, " is not ", expected))
	}
}

func main() {
	network, address := "unix", os.Args[1]
	if address[0] != '/' {
		network, address = "tcp", "127.0.0.1:"+address
	}
	dial := func() (net.Conn, error) { return shmcache.Dial(context.Background(), network, address) }
	client := redis.NewClient(&redis.Options{Dialer: dial, ReadTimeout: 20 * time.Second, WriteTimeout: 20 * time.Second})
	check(client.FlushAll().Err(), nil)
	var running sync.WaitGroup
	for _, key := range []string{"a", "b", "c", "d"} {
		running.Add(1)
		go func(key string) {
			defer running.Done()
			for turn := 1; turn <= 200; turn++ {
				pipeline := client.Pipeline()
				missing, _, after := pipeline.Get("missing"), pipeline.Incr(key), pipeline.Get(key)
				pipeline.Exec()
				check(missing.Err(), redis.Nil)
				check(after.Val(), fmt.Sprint(turn))
				check(client.Get(key).Val(), fmt.Sprint(turn))
			}
		}(key)
	}
	running.Wait()
	large := strings.Repeat("x", 300000)
	client.Set("large", large, 0)
	check(client.Get("large").Val(), large)
	check(client.HGet("a", "field").Err().Error()[:9], "WRONGTYPE")
	client.Close()

	// A multiplexing client reads in another goroutine, which must get its reply and its deadlines.
	conn, _ := dial()
	reply, done := make([]byte, 9), make(chan error)
	read := func() { _, err := io.ReadFull(conn, reply); done <- err }
	go read()
	time.Sleep(100 * time.Millisecond)
	conn.Write([]byte("*2\r\n$3\r\nGET\r\n$1\r\na\r\n"))
	check(<-done, nil)
	check(string(reply), "$3\r\n200\r\n")
	for _, pause := range []time.Duration{0, 100 * time.Millisecond} {
		conn.SetDeadline(time.Time{})
		go read()
		time.Sleep(pause)
		conn.SetDeadline(time.Now())
		check(errors.Is(<-done, os.ErrDeadlineExceeded), true)
	}

	// go-redis 9 probes an idle connection like this, and must find one that the server has closed.
	conn.SetDeadline(time.Time{})
	conn.Write([]byte("QUIT\r\n"))
	io.ReadFull(conn, reply[:5])
	for hasEnded, until := false, time.Now().Add(20*time.Second); !hasEnded; check(time.Now().Before(until), true) {
		raw, _ := conn.(syscall.Conn).SyscallConn()
		check(raw.Read(func(fd uintptr) bool {
			count, _, err := syscall.Recvfrom(int(fd), reply, syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
			hasEnded = count == 0 && err == nil
			return true
		}), nil)
	}
	conn.Close()
	_, err := conn.Write([]byte("*2\r\n$3\r\nGET\r\n$1\r\na\r\n"))
	check(errors.Is(err, net.ErrClosed), true)

	// Like tls.Conn, this one hides its socket. go-redis must not think that it can probe for invalidations.
	socket, _ := net.Dial(network, address)
	conn, err = shmcache.Wrap(context.Background(), struct{ net.Conn }{socket})
	check(err, nil)
	_, canProbe := conn.(syscall.Conn)
	check(canProbe, false)
	conn.Close()
	fmt.Println(shmcache.Stats().Local, shmcache.Stats().Reason)
}
