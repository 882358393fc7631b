/* A PHP extension that gives phpredis shared-memory reads, by the stream transport `shm`:
 *
 *   $redis->connect('shm://127.0.0.1', 6379);
 *   $redis->connect('shm:///run/shmcache.sock');
 *
 * The stream is PHP's own TCP or Unix socket stream, with its operations wrapped.
 */
#include <php.h>
#include <php_network.h>
#include <shmcache.h>

/* The stream's `ops` point to the first field. Its `abstract` stays PHP's, because phpredis reads the socket from there. */
typedef struct {
    php_stream_ops ops;
    const php_stream_ops *inner;
    shmcache *handle;
    /* What `totals` has of this handle. */
    shmcache_counts counted;
} transport;

ZEND_TLS shmcache_counts totals;

static void count(transport *own) {
    shmcache_counts now = shmcache_stats(own->handle);
    totals.local += now.local - own->counted.local;
    totals.sent += now.sent - own->counted.sent;
    if (now.sent != own->counted.sent) totals.reason = now.reason;
    own->counted = now;
}

static ssize_t transport_write(php_stream *stream, const char *data, size_t length) {
    transport *own = (transport *)stream->ops;
    ssize_t written = (ssize_t)shmcache_offer(own->handle, data, length);
    count(own);
    if (written > 0) return written;
    written = own->inner->write(stream, data, length);
    if (written > 0) shmcache_sent(own->handle, (size_t)written);
    return written;
}

static ssize_t transport_read(php_stream *stream, char *buffer, size_t room) {
    transport *own = (transport *)stream->ops;
    ssize_t length = (ssize_t)shmcache_take(own->handle, buffer, room);
    if (length > 0) return length;
    length = own->inner->read(stream, buffer, room);
    if (length > 0) shmcache_received(own->handle, (size_t)length);
    return length;
}

static int transport_close(php_stream *stream, int close_handle) {
    transport *own = (transport *)stream->ops;
    stream->ops = own->inner;
    shmcache_close(own->handle);
    pefree(own, 1);
    return stream->ops->close(stream, close_handle);
}

/* It may take as long as the connect. */
static int shake_hands(php_stream *stream, transport *own, const struct timeval *timeout) {
    php_netstream_data_t *socket = stream->abstract;
    struct timeval read_timeout = socket->timeout;
    /* Redis' refusal in protected mode has over 1,000 bytes. */
    char line[4096];
    size_t length, filled = 0;
    const char *greeting = shmcache_greeting(&length);
    if (timeout) socket->timeout = *timeout;
    /* A server that refuses the connection may have closed it already. Its reason can still be read. */
    php_stream_xport_param request = {.op = STREAM_XPORT_OP_SEND, .inputs = {.buf = (char *)greeting, .buflen = length}};
    zend_long reporting = EG(error_reporting);
    EG(error_reporting) = 0;
    own->inner->set_option(stream, PHP_STREAM_OPTION_XPORT_API, 0, &request);
    EG(error_reporting) = reporting;
    while (filled < sizeof line && (filled == 0 || line[filled - 1] != '\n')) {
        ssize_t received = own->inner->read(stream, line + filled, sizeof line - filled);
        if (received <= 0) break;
        filled += (size_t)received;
    }
    socket->timeout = read_timeout;
    if (filled == 0 || line[filled - 1] != '\n') return FAILURE;
    shmcache_attach(own->handle, line, filled);
    return SUCCESS;
}

static int transport_connect(php_stream *stream, transport *own, php_stream_xport_param *request) {
    char *name = request->inputs.name;
    const char *colon = zend_memrchr(name, ':', request->inputs.namelen);
    /* phpredis appends a port to every address that has a scheme. */
    if (name[0] == '/' && colon && colon[1 + strspn(colon + 1, "0123456789")] == '\0') request->inputs.namelen = colon - name;
    /* PHP tells a Unix socket by its operations. */
    stream->ops = own->inner;
    int result = own->inner->set_option(stream, PHP_STREAM_OPTION_XPORT_API, 0, request);
    if (request->outputs.returncode == 0 && shake_hands(stream, own, request->inputs.timeout) == FAILURE) {
        request->outputs.returncode = -1;
        if (request->want_errortext) request->outputs.error_text = strpprintf(0, "The server did not answer CLIENT SHM");
    }
    stream->ops = &own->ops;
    return result;
}

static int transport_set_option(php_stream *stream, int option, int value, void *parameter) {
    transport *own = (transport *)stream->ops;
    /* phpredis asks before every write and read, and the system calls would cost more than the local read. */
    if (option == PHP_STREAM_OPTION_CHECK_LIVENESS && shmcache_is_alive(own->handle)) return PHP_STREAM_OPTION_RETURN_OK;
    if (option == PHP_STREAM_OPTION_XPORT_API && ((php_stream_xport_param *)parameter)->op == STREAM_XPORT_OP_CONNECT) {
        return transport_connect(stream, own, parameter);
    }
    return own->inner->set_option(stream, option, value, parameter);
}

static php_stream *transport_open(const char *scheme, size_t scheme_length, const char *address, size_t address_length,
                                  const char *persistent_id, int options, int flags, struct timeval *timeout,
                                  php_stream_context *context STREAMS_DC) {
    const char *inner = address[0] == '/' ? "unix" : "tcp";
    php_stream *stream = php_stream_generic_socket_factory(inner, strlen(inner), address, address_length, persistent_id,
                                                           options, flags, timeout, context STREAMS_REL_CC);
    if (!stream) return NULL;
    transport *own = pecalloc(1, sizeof *own, 1);
    own->ops = *stream->ops;
    own->ops.write = transport_write;
    own->ops.read = transport_read;
    own->ops.close = transport_close;
    own->ops.set_option = transport_set_option;
    own->inner = stream->ops;
    own->handle = shmcache_open();
    stream->ops = &own->ops;
    return stream;
}

/* shmcache_stats(): ['local' => int, 'sent' => int, 'reason' => string], of all connections of this process or thread. */
PHP_FUNCTION(shmcache_stats) {
    ZEND_PARSE_PARAMETERS_NONE();
    array_init(return_value);
    add_assoc_long(return_value, "local", (zend_long)totals.local);
    add_assoc_long(return_value, "sent", (zend_long)totals.sent);
    add_assoc_string(return_value, "reason", totals.reason ? totals.reason : "");
}

ZEND_BEGIN_ARG_WITH_RETURN_TYPE_INFO_EX(stats_signature, 0, 0, IS_ARRAY, 0)
ZEND_END_ARG_INFO()

static const zend_function_entry functions[] = {PHP_FE(shmcache_stats, stats_signature) PHP_FE_END};

static PHP_MINIT_FUNCTION(shmcache) { return php_stream_xport_register("shm", transport_open); }

static PHP_MSHUTDOWN_FUNCTION(shmcache) { return php_stream_xport_unregister("shm"); }

zend_module_entry shmcache_module_entry = {
    STANDARD_MODULE_HEADER, "shmcache", functions, PHP_MINIT(shmcache), PHP_MSHUTDOWN(shmcache), NULL, NULL, NULL,
    NO_VERSION_YET,         STANDARD_MODULE_PROPERTIES,
};

ZEND_GET_MODULE(shmcache)
