/* libshmcache answers a Redis client's reads from the shared memory of a shmcache server on the same host.
 *
 * The client keeps its socket. An adapter between the two does this:
 *
 *   connect  Send shmcache_greeting(), read one line, and pass it to shmcache_attach().
 *   write    Call shmcache_offer(), send the bytes that it has not answered, and call shmcache_sent().
 *   read     Call shmcache_take(). If it returns 0, read the socket and call shmcache_received().
 *
 * A local reply has the bytes that the server would have sent. With any other server, every request is sent.
 * With TLS, all bytes and counts are those of the plaintext.
 *
 * The library opens no socket, starts no thread and never waits for the server. A handle belongs to one connection,
 * and only one thread may use it at a time. After fork(), the child's inherited handles answer nothing.
 * Every function accepts null pointers, and then does nothing.
 */
#ifndef SHMCACHE_H
#define SHMCACHE_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct shmcache shmcache;

typedef struct shmcache_counts {
    uint64_t local;     /* reads that were answered from shared memory */
    uint64_t sent;      /* reads that were tried and then left to the socket */
    const char *reason; /* why the last one was sent or the handshake failed, or ""; a static string */
} shmcache_counts;

shmcache *shmcache_open(void);
void shmcache_close(shmcache *handle);

/* The handshake's request, which is not null-terminated. Send it while no reply is outstanding, before or after AUTH,
 * and send nothing else until its reply has arrived. Neither is passed to shmcache_sent() or shmcache_received(). */
const char *shmcache_greeting(size_t *length);

/* Take the handshake's reply, with or without its "+" and line end. Returns 1 if reads can be local, else 0.
 * The handle works in both cases. If the line refuses the connection, shmcache_take() returns it to the client. */
int shmcache_attach(shmcache *handle, const char *line, size_t length);

/* Answer the leading reads of the bytes that the client is about to send, and return their size. The caller sends the
 * rest. The bytes may begin or end within a request. Once it has left bytes, it answers none until some were sent. */
size_t shmcache_offer(shmcache *handle, const char *requests, size_t length);

/* Move local replies into the buffer, and return their size. They come before all that is unread in the socket. */
size_t shmcache_take(shmcache *handle, char *buffer, size_t room);

/* Count bytes that were written to the socket, or read from it. A wrong count only makes reads go to the socket,
 * unless it omits both a request and its reply: then a read may overtake that request. */
void shmcache_sent(shmcache *handle, size_t length);
void shmcache_received(shmcache *handle, size_t length);

/* Returns 1 if local replies are waiting, or the server has answered everything within the last second and has not
 * closed the connection. A client that polls its socket before each command can then skip that. */
int shmcache_is_alive(shmcache *handle);

/* GET without RESP. Returns 0 if the caller must send the command. Otherwise it returns 1, and *value is null for a
 * missing key, or valid until the next shmcache_get() or shmcache_close() of this handle.
 * It overtakes requests that the client has buffered and not yet offered. */
int shmcache_get(shmcache *handle, const char *key, size_t key_length, const char **value, size_t *value_length);

shmcache_counts shmcache_stats(shmcache *handle);

#ifdef __cplusplus
}
#endif

#endif
