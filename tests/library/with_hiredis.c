/* hiredis with its adapter. The argument is a port or a Unix socket. */
#include <assert.h>
#include <shmcache_hiredis.h>
#include <stdio.h>

static void expect(redisContext *c, const char *text) {
    redisReply *reply;
    char number[24];
    assert(redisGetReply(c, (void **)&reply) == REDIS_OK);
    snprintf(number, sizeof number, "%lld", reply->integer);
    const char *found = reply->type == REDIS_REPLY_NIL ? "nil" : reply->type == REDIS_REPLY_INTEGER ? number : reply->str;
    assert(!strncmp(found, text, reply->type == REDIS_REPLY_ERROR ? strlen(text) : (size_t)-1));
    freeReplyObject(reply);
}

#define ASK(text, ...) (redisAppendCommand(c, __VA_ARGS__), expect(c, text))

int main(int count, char **words) {
    static char large[300001];
    char number[24];
    assert(count == 2 && !shmcache_hiredis_attach(NULL));
    redisContext *c = words[1][0] == '/' ? redisConnectUnix(words[1]) : redisConnect("127.0.0.1", atoi(words[1]));
    ASK("OK", "FLUSHALL");
    assert(shmcache_hiredis_attach(c));
    ASK("nil", "GET n");
    assert(redisReconnect(c) == REDIS_OK);
    ASK("nil", "GET n");
    shmcache *handle = shmcache_hiredis_attach(c);
    assert(shmcache_hiredis_attach(c) == handle);
    for (int turn = 1; turn <= 600; turn++) {
        redisAppendCommand(c, "GET missing");
        redisAppendCommand(c, "INCR n");
        redisAppendCommand(c, "GET n");
        snprintf(number, sizeof number, "%d", turn);
        expect(c, "nil"), expect(c, number), expect(c, number);
        ASK(number, "GET n");
    }
    memset(large, 'x', sizeof large - 1);
    ASK("OK", "SET large %s", large);
    ASK(large, "GET large");
    ASK("WRONGTYPE", "HGET n field");
    ASK("OK", "SELECT 1");
    ASK("nil", "GET n");
    ASK("OK", "MULTI");
    ASK("QUEUED", "GET n");
    ASK("OK", "DISCARD");
    printf("%llu %s\n", (unsigned long long)shmcache_stats(handle).local, shmcache_stats(handle).reason);
    redisFree(c);
    return 0;
}
