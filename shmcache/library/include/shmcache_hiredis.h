/* Shared-memory reads for the synchronous API of hiredis 1.1 and later:
 *
 *   redisContext *c = redisConnect("127.0.0.1", 6379);
 *   shmcache_hiredis_attach(c);
 */
#ifndef SHMCACHE_HIREDIS_H
#define SHMCACHE_HIREDIS_H

#include <hiredis/hiredis.h>
#include <shmcache.h>
#include <stdlib.h>
#include <string.h>

#if HIREDIS_MAJOR < 1 || (HIREDIS_MAJOR == 1 && HIREDIS_MINOR < 1)
#error "shmcache_hiredis.h needs hiredis 1.1 or later"
#endif

/* The context's `funcs` point to the first field, so its private data stay the program's and TLS's. */
typedef struct shmcache_hiredis {
    redisContextFuncs funcs;
    const redisContextFuncs *inner;
    shmcache *handle;
} shmcache_hiredis;

static inline ssize_t shmcache_hiredis_write(redisContext *c) {
    const shmcache_hiredis *own = (const shmcache_hiredis *)c->funcs;
    ssize_t count = (ssize_t)shmcache_offer(own->handle, c->obuf, sdslen(c->obuf));
    if (count > 0) return count;
    /* The inner functions are this adapter's too if another source file has attached before. */
    c->funcs = own->inner;
    count = c->funcs->write(c);
    c->funcs = &own->funcs;
    if (count > 0) shmcache_sent(own->handle, (size_t)count);
    return count;
}

static inline ssize_t shmcache_hiredis_read(redisContext *c, char *buffer, size_t room) {
    const shmcache_hiredis *own = (const shmcache_hiredis *)c->funcs;
    ssize_t count = (ssize_t)shmcache_take(own->handle, buffer, room);
    if (count > 0) return count;
    c->funcs = own->inner;
    count = c->funcs->read(c, buffer, room);
    c->funcs = &own->funcs;
    if (count > 0) shmcache_received(own->handle, (size_t)count);
    return count;
}

static inline void shmcache_hiredis_close(redisContext *c) {
    shmcache_hiredis *own = (shmcache_hiredis *)c->funcs;
    c->funcs = own->inner;
    shmcache_close(own->handle);
    free(own);
    if (c->funcs->close) c->funcs->close(c);
}

/* Call it on a blocking context that has no reply outstanding: after redisInitiateSSL(), and again after
 * redisReconnect(). That and redisFree() free the handle.
 *
 * Returns the connection's handle, for shmcache_stats() and shmcache_get(), also if the server offers no local reads.
 * Returns NULL and leaves the context's functions unchanged if the context is unsuitable or has an error. */
static inline shmcache *shmcache_hiredis_attach(redisContext *c) {
    void *received = NULL;
    size_t length;
    const char *greeting = shmcache_greeting(&length);
    if (!c || c->err || !(c->flags & REDIS_BLOCK) || sdslen(c->obuf) > 0) return NULL;
    if (c->funcs->write == shmcache_hiredis_write) return ((const shmcache_hiredis *)c->funcs)->handle;
    if (redisAppendFormattedCommand(c, greeting, length) != REDIS_OK) return NULL;
    if (redisGetReply(c, &received) != REDIS_OK) return NULL;

    redisReply *reply = (redisReply *)received;
    shmcache_hiredis *own = (shmcache_hiredis *)malloc(sizeof *own);
    if (own) {
        own->funcs = *c->funcs;
        own->funcs.write = shmcache_hiredis_write;
        own->funcs.read = shmcache_hiredis_read;
        own->funcs.close = shmcache_hiredis_close;
        own->inner = c->funcs;
        own->handle = shmcache_open();
        c->funcs = &own->funcs;

        /* The library needs an error as it was sent, to pass on one that refuses the connection. */
        char line[512];
        length = reply->len < sizeof line - 3 ? reply->len : sizeof line - 3;
        line[0] = reply->type == REDIS_REPLY_STATUS ? '+' : '-';
        if (length > 0) memcpy(line + 1, reply->str, length);
        memcpy(line + 1 + length, "\r\n", 2);
        shmcache_attach(own->handle, line, length + 3);
    }
    freeReplyObject(reply);
    return own ? own->handle : NULL;
}

#endif
