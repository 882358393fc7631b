/* hiredis. `clients.py` describes the arguments, input and output. */
#include <shmcache_hiredis.h>
#include <stdio.h>
#include <time.h>

enum { KEYS = 1000, TARGETS_MAX = 8 };
static char keys[KEYS][16], value[65];
static unsigned turn;

static const char *next_key(void) { return keys[turn++ * 7 % KEYS]; }

static void call(redisContext *c, int count, const char **words, int type) {
    redisReply *reply = redisCommandArgv(c, count, words, NULL);
    if (!reply || reply->type != type) {
        fprintf(stderr, "%s failed: %s\n", words[0], c->errstr);
        exit(1);
    }
    freeReplyObject(reply);
}

static void get(redisContext *c) { call(c, 2, (const char *[]){"GET", next_key()}, REDIS_REPLY_STRING); }

static void set(redisContext *c) { call(c, 3, (const char *[]){"SET", next_key(), value}, REDIS_REPLY_STATUS); }

static void mget(redisContext *c) {
    const char *words[11] = {"MGET"};
    for (int at = 1; at < 11; at++) words[at] = next_key();
    call(c, 11, words, REDIS_REPLY_ARRAY);
}

static void mix(redisContext *c) {
    for (int at = 0; at < 9; at++) get(c);
    set(c);
}

static long now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

int main(int count, char **words) {
    redisContext *clients[TARGETS_MAX];
    shmcache *handle = NULL;
    char work[8];
    int target, calls;
    for (int at = 0; at < KEYS; at++) snprintf(keys[at], sizeof keys[at], "key:%d", at);
    memset(value, 'v', 64);
    for (int at = 1; at < count && at <= TARGETS_MAX; at++) clients[at - 1] = redisConnectUnix(words[at]);
    handle = shmcache_hiredis_attach(clients[0]);
    while (scanf("%d %7s %d", &target, work, &calls) == 3) {
        void (*step)(redisContext *) = !strcmp(work, "get") ? get : !strcmp(work, "set") ? set : !strcmp(work, "mget") ? mget : mix;
        long *times = malloc(calls * sizeof *times);
        for (int at = 0; at < calls; at++) {
            long began = now_ns();
            step(clients[target]);
            times[at] = now_ns() - began;
        }
        printf("%llu", (unsigned long long)shmcache_stats(handle).local);
        for (int at = 0; at < calls; at++) printf(" %ld", times[at]);
        puts("");
        fflush(stdout);
        free(times);
    }
    return 0;
}
