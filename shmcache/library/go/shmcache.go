// Package shmcache gives go-redis shared-memory reads from a shmcache server on the same host:
//
//	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379", Dialer: shmcache.Dial})
//
// With any other server, every request is sent.
package shmcache

// #cgo pkg-config: shmcache
// #include <shmcache.h>
import "C"

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// handshakeTimeout applies if the context has no deadline. It is go-redis' default for dialing.
const handshakeTimeout = 5 * time.Second

// Dial has the signature of Options.Dialer in go-redis 7 and later.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	socket, err := (&net.Dialer{Timeout: handshakeTimeout}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return Wrap(ctx, socket)
}

// Wrap makes the handshake on a new connection, such as one with TLS. It closes the connection if that fails.
func Wrap(ctx context.Context, socket net.Conn) (net.Conn, error) {
	line, err := shakeHands(ctx, socket)
	if err != nil {
		socket.Close()
		return nil, err
	}
	c := &conn{Conn: socket, handle: C.shmcache_open()}
	c.reading.apply, c.writing.apply = socket.SetReadDeadline, socket.SetWriteDeadline
	if plain, ok := socket.(syscall.Conn); ok {
		c.raw, _ = plain.SyscallConn()
	}
	C.shmcache_attach(c.handle, pointer(line), C.size_t(len(line)))
	all.Lock()
	defer all.Unlock()
	all.open[c] = struct{}{}
	if c.raw != nil {
		return plainConn{c}, nil
	}
	return c, nil
}

func shakeHands(ctx context.Context, socket net.Conn) ([]byte, error) {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(handshakeTimeout)
	}
	socket.SetDeadline(deadline)
	defer socket.SetDeadline(time.Time{})
	var length C.size_t
	greeting := C.shmcache_greeting(&length)
	// A server that refuses the connection may have closed it already. Its reason can still be read.
	socket.Write(C.GoBytes(unsafe.Pointer(greeting), C.int(length)))
	// Redis' refusal in protected mode has over 1,000 bytes.
	line := make([]byte, 4096)
	for filled := 0; filled < len(line); {
		count, err := socket.Read(line[filled:])
		if filled += count; filled > 0 && line[filled-1] == '\n' {
			return line[:filled], nil
		} else if err != nil {
			return nil, err
		}
	}
	return nil, errors.New("shmcache: the reply to CLIENT SHM is no line of RESP")
}

func pointer(data []byte) *C.char {
	if len(data) == 0 {
		return nil
	}
	return (*C.char)(unsafe.Pointer(&data[0]))
}

// direction delays a deadline until the socket is used: setting one costs as much as a local read.
type direction struct {
	apply    func(time.Time) error
	deadline time.Time
	isStale  bool
	// Calls that are in the socket.
	calls int
}

func (d *direction) set(deadline time.Time) error {
	d.deadline, d.isStale = deadline, d.calls == 0
	if d.isStale {
		return nil
	}
	return d.apply(deadline)
}

func (d *direction) enter() {
	if d.calls++; d.isStale {
		d.isStale = false
		d.apply(d.deadline)
	}
}

type conn struct {
	net.Conn
	// Nil if the connection is no plain socket.
	raw syscall.RawConn
	// It guards all fields below, and is not held in the socket.
	mutex sync.Mutex
	// Nil after Close, which the library accepts.
	handle           *C.shmcache
	reading, writing direction
}

func (c *conn) Write(data []byte) (int, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	answered := 0
	// A goroutine that waits in the socket would not see a local reply.
	if c.reading.calls == 0 {
		answered = int(C.shmcache_offer(c.handle, pointer(data), C.size_t(len(data))))
	}
	if answered == len(data) {
		return answered, nil
	}
	C.shmcache_sent(c.handle, C.size_t(len(data)-answered))
	count, err := c.inSocket(&c.writing, c.Conn.Write, data[answered:])
	return answered + count, err
}

func (c *conn) Read(buffer []byte) (int, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if count := C.shmcache_take(c.handle, pointer(buffer), C.size_t(len(buffer))); count > 0 {
		return int(count), nil
	}
	count, err := c.inSocket(&c.reading, c.Conn.Read, buffer)
	C.shmcache_received(c.handle, C.size_t(count))
	return count, err
}

func (c *conn) inSocket(d *direction, call func([]byte) (int, error), data []byte) (int, error) {
	d.enter()
	c.mutex.Unlock()
	defer func() {
		c.mutex.Lock()
		d.calls--
	}()
	return call(data)
}

// plainConn is a conn with a descriptor. Others, such as those with TLS, must not offer SyscallConn:
// go-redis would trust the probe, and miss the invalidations of its client-side cache.
type plainConn struct{ *conn }

// SyscallConn lets go-redis probe an idle connection before each command.
func (c plainConn) SyscallConn() (syscall.RawConn, error) {
	return (*probe)(c.conn), nil
}

type probe conn

// Read returns at once, as for a live socket without data, if the library knows that the connection is alive.
// That saves a system call.
func (p *probe) Read(call func(uintptr) bool) error {
	c := (*conn)(p)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if C.shmcache_is_alive(c.handle) != 0 {
		return nil
	}
	_, err := c.inSocket(&c.reading, func([]byte) (int, error) { return 0, c.raw.Read(call) }, nil)
	return err
}

func (p *probe) Write(func(uintptr) bool) error {
	return errors.New("shmcache: raw writes would bypass the library")
}

func (p *probe) Control(call func(uintptr)) error {
	return p.raw.Control(call)
}

func (c *conn) SetReadDeadline(deadline time.Time) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.reading.set(deadline)
}

func (c *conn) SetWriteDeadline(deadline time.Time) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.writing.set(deadline)
}

func (c *conn) SetDeadline(deadline time.Time) error {
	if err := c.SetReadDeadline(deadline); err != nil {
		return err
	}
	return c.SetWriteDeadline(deadline)
}

func (c *conn) Close() error {
	all.Lock()
	c.mutex.Lock()
	delete(all.open, c)
	all.closed.add(c.handle)
	C.shmcache_close(c.handle)
	c.handle = nil
	c.mutex.Unlock()
	all.Unlock()
	return c.Conn.Close()
}

// Counts says how reads were answered.
type Counts struct {
	// Reads that were answered from shared memory, and reads that were tried and then sent.
	Local, Sent uint64
	// Why one of the connections has sent its last read.
	Reason string
}

func (total *Counts) add(handle *C.shmcache) {
	counts := C.shmcache_stats(handle)
	total.Local += uint64(counts.local)
	total.Sent += uint64(counts.sent)
	if reason := C.GoString(counts.reason); reason != "" {
		total.Reason = reason
	}
}

var all = struct {
	sync.Mutex
	open   map[*conn]struct{}
	closed Counts
}{open: map[*conn]struct{}{}}

// Stats adds up all connections that this process has had.
func Stats() Counts {
	all.Lock()
	defer all.Unlock()
	total := all.closed
	for c := range all.open {
		c.mutex.Lock()
		total.add(c.handle)
		c.mutex.Unlock()
	}
	return total
}
