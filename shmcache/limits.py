"""Every limit of the Python side, units last in its name. The engine's own stand in `shmcache._engine`."""

from typing import Final

from . import _engine

# --- wire protocol and clients -------------------------------------------------------------------
HEADER_BYTES: Final = _engine.FRAME_HEADER_BYTES
"""Size of a frame's header (docs/internals/protocol.md)."""
MESSAGE_BYTES_MAX: Final = 512 * 1024 * 1024 + 1024 * 1024
"""Largest payload of one message: one value of 512 MiB, its key and the framing."""
REQUEST_BYTES_SOFT_MAX: Final = 64 * 1024 * 1024
"""A client splits MGETs and pipelines so that requests stay below this, one larger command excepted."""
CLIENT_BATCH_COMMANDS_MAX: Final = 10_000
"""A client never puts more commands in one message; the engine's MAX_BATCH_COMMANDS bounds it further."""
PACKER_BYTES_MAX: Final = 4 * 1024 * 1024
"""Buffer that a process keeps for packing commands."""
OPTIONS_BYTES_MAX: Final = 1_024
"""Options in front of a batch."""
CLIENT_TIMEOUT_S: Final = 5.0
"""Default time of one call, retries included."""
ARRIVAL_POLL_MS: Final = 1
"""How often a forwarding replica's router, or its client, checks whether a write has been replicated."""
WAIT_MARGIN_MS: Final = 50
"""WAIT ends this long before its call does, so that its answer still comes."""
CLIENT_POLL_MS: Final = 50
"""The first wait for a reply or a handshake, before a client looks at anything else."""
CLIENT_PARKED_POLL_MS: Final = 1_000
"""Each further wait. It bounds the delay of a signal that another thread has received."""
CLIENT_CALLS_PER_TURN_MAX: Final = 32
"""Requests of an asyncio client that may be answered in a row before it yields to the event loop."""
CLIENT_READS_PER_TURN_MAX: Final = 256
"""The same for calls that need no server. Yielding costs as much as dozens of them."""
CLIENT_PUT_BACK_WAIT_S: Final = 0.1
"""A cancelled blocking pop waits so long for its element to be put back, which then goes on in a task."""
CLIENT_CLEANUP_EXIT_S: Final = 5.0
"""The end of `asyncio.run` waits so long for that task, and for one that frees a lock."""
CLIENT_CANCELLED_CLOSE_S: Final = 1.0
"""An asyncio client's `close` waits so long for the replies to cancelled writes."""
CLIENT_LINES_MAX: Final = 8_192
"""Lines that a process keeps, at most half of its descriptor limit (client/transport/budget.py)."""
CLIENT_SHORTAGE_S: Final = 10.0
"""How long a process keeps fewer lines after it has run out of descriptors."""
CLIENT_TURN_WAIT_S_MAX: Final = 1.0
"""The longest wait of a call over several shards for its turn, while lines are scarce."""
CLIENT_IDLE_SOCKETS_MAX: Final = 64
"""Idle ZeroMQ sockets, or connections to the hub, that a client keeps per endpoint."""
CLIENT_RETRY_DELAY_MS: Final = 10
"""First pause before a request is tried again; doubles up to CLIENT_RETRY_DELAY_MAX_MS."""
CLIENT_RETRY_DELAY_MAX_MS: Final = 100
READ_AGAIN_MS: Final = 1
"""Before keys of several shards that were being written are read again from shared memory."""
CLIENT_RESEND_MS: Final = 500
"""The pause before a client asks again for a topology that it has not got."""
CLIENT_RESEND_BYTES_PER_S: Final = 8 * 1024 * 1024
"""A forwarded write gets the time that its transfer takes at this rate."""
CLIENT_PING_AFTER_S: Final = 1.1
"""A client pings a connection that has owed a reply for this long. It exceeds CLIENT_WAIT_S_MAX, so blocked clients send none."""
CLIENT_PING_WAIT_S: Final = 0.4
"""If the ping has no answer after this time, it tries a new connection."""
CLIENT_PING_ROUND_TRIPS: Final = 4
"""Both times are at least so many round trips."""
CLIENT_BUFFERED_BYTES_PER_S: Final = 128 << 10
"""The ping gets the time that a large request needs to leave a proxy's buffer at this rate, up to CLIENT_BUFFERED_S_MAX."""
CLIENT_BUFFERED_S_MAX: Final = 20.0
CLIENT_BUFFERED_BACKOFF_MAX: Final = 64
"""Each silent connection in a row quadruples that time, up to this factor, for CLIENT_BUFFERED_BACKOFF_S."""
CLIENT_BUFFERED_BACKOFF_S: Final = 60.0
CLIENT_DIAL_AGAIN_S: Final = 1.0
"""Beside a handshake that has taken this long, a client tries the next address. The time doubles."""
CLIENT_CURVE_POLL_S: Final = 0.05
"""The first pause after which a waiting client checks whether its CURVE connection has ended."""
CLIENT_FIRST_CHECK_S: Final = 0.5
"""A connection is first checked so long after a request, at the latest."""
CLIENT_CLOCK_AGE_S_MAX: Final = 30.0
"""A connection in use asks for the server's clock so often."""
CLIENT_CLOCK_DRIFT_MAX: Final = 1e-4
"""Deadlines allow for clocks whose rates differ by this share."""
CLIENT_TOPOLOGY_CALLS_MAX: Final = 32
"""Concurrent calls of a client that may ask for the topology within CLIENT_RESEND_MS. The others wait for their result."""
CLIENT_OVERDUE_MS: Final = 100
"""In a cluster, a client that has waited this long for a reply asks for the topology."""
CLIENT_SEARCH_MS: Final = 20
"""Interval of a client's probes to each node while it looks for the primary."""
CLIENT_GLANCE_MS: Final = 20
"""A client that uses a forwarding node waits this long for the primary's reply to a probe."""
CLIENT_HOLD_MS: Final = 250
"""A client sends no more requests to a node that has answered no probe for this long."""
CLIENT_LOST_TIMEOUTS: Final = 2 / 3
"""After a failover, a write ends as OutcomeUnknown once its node has been silent for this share of `failover_after`."""
CLIENT_PRIMARY_WAIT_MS: Final = 250
"""A client waits this long for a newly named primary before it uses a node that forwards."""
CLIENT_DETOUR_TIMEOUTS: Final = 2
"""A client leaves a silent node for one that forwards after this many times `failover_after` without a failover."""
CLIENT_RECHECK_S: Final = 10.0
"""Interval at which a client that writes through a forwarding node tries to reach the primary."""
CLIENT_ANSWER_AGE_MS_MAX: Final = 2_000
"""A client chooses a node only by `topology` replies that are at most this old."""
CLIENT_NODES_MAX: Final = 32
"""Addresses in a URL, and further addresses that a client learns."""
CLIENT_REDIRECT_DELAY_MS_MAX: Final = 20
"""The longest pause before a client repeats a command whose slot is changing its owner."""
CLIENT_REFRESH_S_MAX: Final = 0.5
"""How long a client waits for the owners from a node that has answered WRONGSET."""
CLIENT_IDLE_S: Final = 5.0
"""A client that has not used a replica set for this long first asks whether its node is still there."""
CLIENT_INFORMANTS_MAX: Final = 8
"""Nodes of other sets that a client asks about a set whose nodes are all silent."""
CLIENT_REPLICA_WAIT_S: Final = 0.25
"""With `read_from_replicas`: how long a read waits for a replica before it goes to the primary."""
CLIENT_REPLICA_REST_S: Final = 5.0
"""How long a replica gets no reads after it was silent or too stale."""
CLIENT_SCAN_PASSES_MAX: Final = 256
"""States of scans over several sets that a client remembers. A scan whose state is gone may start again."""
CLIENT_OUTSTANDING_MAX: Final = 4096
"""Messages that one channel queues per endpoint before a send is refused."""

assert CLIENT_RETRY_DELAY_MS <= CLIENT_RETRY_DELAY_MAX_MS <= CLIENT_POLL_MS * 2
assert CLIENT_SEARCH_MS < CLIENT_OVERDUE_MS < CLIENT_HOLD_MS < CLIENT_ANSWER_AGE_MS_MAX
assert REQUEST_BYTES_SOFT_MAX < MESSAGE_BYTES_MAX

# --- memory:// --------------------------------------------------------------------------------------
MEMORY_URL_BYTES: Final = 1 << 30
"""The memory limit of a `memory://` cache without SHMCACHE_MEMORY. It takes only what it uses."""
MEMORY_URL_MESSAGE_BYTES_MAX: Final = 32 << 20
"""Of a published message: a server's default."""
MEMORY_URL_LOG_BYTES: Final = 1 << 20
DEFAULT_POLICY: Final = "allkeys-density"
"""The default of `--policy`, and the policy on `memory://` without SHMCACHE_POLICY."""
SCRIPT_TIME_MS: Final = 4_000
"""How long a script may run: the default of `--script-time`, and the limit on `memory://`."""

# --- a server that a client starts ------------------------------------------------------------------
START_WAIT_S_MAX: Final = 30.0
"""A call waits so long for a server to start, on top of its own timeout."""
OPTIONS_CHECK_TIMEOUT_S: Final = 1.0
"""How long a client waits for an auto-started server to compare their SHMCACHE_* options."""
START_ATTEMPTS_MAX: Final = 3
"""Servers that one call starts, if each is killed before it serves."""
START_FAILURE_S: Final = 10.0
"""A start that failed is not repeated with the same settings for so long."""
START_REPLACE_S: Final = 5.0
"""An unused server of another release has so long to end."""
START_REPORT_BYTES_MAX: Final = 8_192
OWN_IDLE_S: Final = 600
OWN_MEMORY_BYTES_MAX: Final = 1 << 30
OWN_MEMORY_BYTES_MIN: Final = 4 << 20
RATE_LIMITS_MEMORY_BYTES_MAX: Final = 256 << 20

# --- server: sockets --------------------------------------------------------------------------------
HIGH_WATER_MESSAGES: Final = 20_000
"""Messages that ZeroMQ queues per peer and direction; above it replies to that peer are dropped."""
HANDSHAKE_MS_MAX: Final = 5_000
"""A connection that has not spoken ZeroMQ by then is closed."""
HANDSHAKE_BYTES_MAX: Final = 64 << 10
"""Who has sent more and shown no key is cut off: ZeroMQ itself would take a whole message first."""
HANDSHAKE_LOOK_S: Final = 0.02
"""How often that is looked at."""
UNFINISHED_LOOK_S: Final = 0.05
"""How often a process that grows looks for messages without an end."""
UNFINISHED_SLACK_BYTES: Final = 8 * 1024 * 1024
"""It has to have grown by this much. Also what a connection may send beyond one message: frames and encryption around it, and the beginning of the next."""
LISTEN_BACKLOG_CONNECTIONS: Final = 4_096
PEER_OPEN_MS: Final = 50
"""A worker that needs a line to another one waits for it so long, and then looks whether that one is still there."""
LINES_MAX: Final = 10_000
"""Clients on the host that have a line to one worker."""
SOCKETS_MAX: Final = 4_096
"""ZeroMQ sockets (not connections) of the router."""
SOCKET_PATH_BYTES_MAX: Final = 107
"""Of a unix socket: sun_path of sockaddr_un, without its closing zero."""

# --- CURVE ------------------------------------------------------------------------------------------
ALLOWED_KEYS_MAX: Final = 10_000
"""Public keys in one list."""
ALLOWED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size of a file of keys."""
ALLOWED_RELOAD_S: Final = 1.0
"""At most so often a handshake or call makes a server look whether a list of keys has changed."""
REVOCATION_LOOK_S: Final = 0.25
"""How often a server looks for removed keys, and for another gateway's ACL changes. A key must be absent twice."""
DENIAL_LOG_S: Final = 1.0
"""At most so often a refused key is logged; all are counted."""
DNS_QUICK_S: Final = 0.02
"""A new connection waits so long for a fresh address. Then it uses the last known one, or is retried."""
DNS_REPEAT_S: Final = 0.05
"""The shortest pause between two lookups of a name."""
DNS_PREFETCH_S: Final = 60.0
"""How often the names of a cluster's nodes are looked up while no connection needs them."""
DNS_LISTEN_S: Final = 30.0
"""A starting process waits so long for the address of a name that it listens at."""
DNS_LOOKUPS_MAX: Final = 64
"""Threads of one process that wait for the resolver."""
DNS_NAMES_MAX: Final = 4096
HANDSHAKE_BROKEN_S: Final = 1.0
"""A client whose every handshake is broken off for this long takes it for a refusal."""

SURVEY_SAMPLE_ENTRIES: Final = 1_000_000
SURVEY_PATTERNS_MAX: Final = 1000
SURVEY_GLOBS_MAX: Final = 64
SURVEY_IDS_MAX: Final = 1024
SURVEY_KEYS_BYTES_MAX: Final = 1 << 20
"""A worker names so many large collections in one answer, with so many bytes of keys."""
LISTED_CLIENTS_MAX: Final = 10_000
"""Of one gateway, for `stats clients`."""

# --- server: loops ----------------------------------------------------------------------------------
TICK_MS_MAX: Final = 100
"""Longest sleep of a worker that is paused or has waiting clients."""
TICK_MS_BUSY: Final = 20
"""The same of a worker that is kept busy, or holds replies."""
TICK_MS_QUIET: Final = 5000
"""The same of a worker that has nothing to look at. The engine ticks by itself."""
TICK_MS_DORMANT: Final = 1000
"""Longest pause between the engine's ticks in a worker that has had no requests for a while."""
DRAIN_MESSAGES_MAX: Final = 64
"""Messages taken from a socket before the loop looks at anything else."""
IDLE_SLEEP_MS_MAX: Final = 5_000
"""Longest sleep of a router or hub that waits for nothing. Requests, connections and signals wake it."""
ROUTER_POLL_MS: Final = 50
"""How often a router that waits for something looks at the directory and at what waits."""
ROUTER_TIDY_MS: Final = 5
"""The same of a busy one."""
ROUTER_BACKLOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""Payload that the router holds for one shard whose worker is down."""
ROUTER_THREADS_MAX: Final = 64
"""libzmq's I/O threads in the router. A socket's affinity has 64 bits."""
ROUTER_IO_THREADS_PER_LOOP: Final = 4
"""libzmq's I/O threads do about three quarters of a request's work, and the routing thread the rest."""
ROUTER_UNREAD_BYTES: Final = 64 * 1024 * 1024
"""While a client has not read this much of its large replies, the router defers its requests."""
ROUTER_UNREAD_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Above this, the replies that workers still deliver for that client are dropped."""
ROUTER_DEFERRED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of one client's deferred requests, of which there are at most HIGH_WATER_MESSAGES. Further ones get LIMIT."""
SESSIONS_MAX: Final = 65_536
"""Sessions that a router remembers, divided among its routing threads. The least recently used go first."""
SESSIONS_BYTES_MAX: Final = 128 * 1024 * 1024
"""All sessions with their kept replies, divided likewise. The largest sessions lose their oldest replies first."""
SESSION_REPLIES_MAX: Final = 32_768
SESSION_BYTES_MAX: Final = 16 * 1024 * 1024
SESSION_REPLY_AGE_MS_MAX: Final = 60_000
"""Of the replies that a router keeps for one session. Beyond these limits, a write's outcome is unknown."""
OUTCOMES_IDS_MAX: Final = 1024
OUTCOMES_BYTES_MAX: Final = 1024 * 1024
"""Of the replies in one result of `outcomes`, unless it has only one. The others are reported as pending."""
ROUTER_SPARE_BYTES: Final = 32 * 1024 * 1024
"""A router that has grown by more returns its free memory to the system, every IDLE_SLEEP_MS_MAX."""
ROUTER_OBSERVERS_MAX: Final = 32
"""Calls `overview` and `clients` that wait for their answers."""
ROUTER_CLIENTS_LISTED_MAX: Final = 10_000
ROUTER_DRAIN_S_MAX: Final = 2.0
"""How long a stopping router waits for replies."""
WORKER_DRAIN_S_MAX: Final = 2.0
"""How long a stopping worker answers what still comes, and waits for disk and replicas to release replies."""
WORKER_ACKS_DRAIN_S_MAX: Final = 10.0
"""The same while a write waits for replicas, or a primary waits for this replica."""
WORKER_DRAIN_QUIET_MS: Final = 50
"""It ends when for so long nothing came: who read the directory before it said so has sent by then."""
ADMINISTRATION_CALLS_MAX: Final = 16
"""Administrative commands of clients that one worker carries out at a time."""
ADMINISTRATION_S: Final = 10.0
"""How long such a command waits for an answer of each process that it asks."""
ADMINISTRATION_SAVE_S: Final = 86_400.0
"""A client's default timeout for SAVE. The server ends the wait if the snapshot makes no progress."""
RESTART_STEP_S_MAX: Final = 120.0
"""A rolling restart gives up when the successor of a process does not serve by then."""
PREFORK_S_MAX: Final = 30.0
"""A rolling restart waits this long for the process that forks the next workers."""
PREDECESSOR_WAIT_S: Final = 5.0
"""How long a new worker or supervisor waits for dying processes to give up its region."""
ROUTER_STOP_S_MAX: Final = 3.0
GATEWAY_STOP_S_MAX: Final = 8.0
WORKER_STOP_S_MAX: Final = 30.0
"""Afterwards the process is killed."""
WORKER_TIMEOUT_S: Final = 10
"""Default time after which the supervisor replaces a worker that makes no progress."""
WATCHDOG_CHECKS: Final = 10
"""Checks of each worker within that time."""
WORKER_TIMEOUT_MS_MIN: Final = 1_000
"""A healthy worker may sleep for a fraction of this."""
WORKER_WAKEUPS_MIN: Final = 4
"""An idle worker wakes at least this often within its timeout."""
DEFAULT_SHARD_BYTES_MIN: Final = 128 << 20
"""Without `--workers`, a new instance has at most one worker for so much memory."""
DEFAULT_LOG_SHARE_MAX: Final = 0.25
DEFAULT_LOG_BYTES_MIN: Final = 1 << 20
"""Without `--log-size`, a new write log has at most this share of its shard's memory, but at least this size."""
SHARE_FLOOR_DIVISOR: Final = 4
"""The pressure of other shards makes a shard evict down to this part of its share at most."""
SHARDS_CAPACITY_BYTES_MAX: Final = 2 << 40
"""Capacity of all regions together, unless four shares each are more. Every client maps about twice as much address space."""
BALANCE_LOOK_S: Final = 1.0
BALANCE_IDLE_LOOK_S: Final = 5.0
"""How often the supervisor compares the shards' pressure, and how often while their memory does not change."""
BALANCE_POLL_S: Final = 0.004
"""How often it reads their headers during a move."""
BALANCE_PAUSE_S_PER_SHARD: Final = 0.0003
"""The shortest time between two readings."""
BALANCE_MEMORY_S: Final = 4.0
"""Time constant of the pressure's moving average."""
BALANCE_PRESSURE_RATIO: Final = 1.5
BALANCE_EVENTS_MIN: Final = 64
"""A shard evicts for another whose pressure is so much higher, and was measured from so many events."""
BALANCE_STEP_DIVISOR: Final = 64
BALANCE_STEPS_MAX: Final = 4
"""It gives this part of its limit at each comparison, and up to so many times more if the ratio is higher."""
BALANCE_STALL_S: Final = 2.0
"""A move is given up after so long without progress."""
BALANCE_SETTLE_S: Final = 10.0
"""CONFIG SET has so long to reach all workers. Shares that still differ then become the limits."""
BALANCE_REST_S: Final = 30.0
"""A shard that could not give what it was asked to is not asked again for so long, except for a borrowing write."""
BORROW_PATIENCE_S: Final = 1.0
"""How long a write waits for the free memory of a busy worker, or of a reservation, before other shards evict for it."""
BORROW_BLOCKING_S_MAX: Final = 0.5
"""How long a worker waits for memory for the records of a peer or a slot move; BORROW_S_MAX if they exceed its limit."""
IMPORT_BORROWS_MAX: Final = 4
"""How often other shards evict for one batch of a slot move before the move fails."""
IMPORT_RETRY_S: Final = 2.0
"""If the supervisor refuses that, the worker asks again for so long, unless its policy evicts nothing."""
RECORDS_GROWTH_MAX: Final = 2
"""Entries are expected to take at most so many times the bytes of their records."""
HOLD_HEADROOM_DIVISOR: Final = 8
"""A worker that raises its own limit leaves this part of a share free for writes."""
RESTORE_PEAKS_MAX: Final = 2
"""Shards that may not evict can take so many times `--memory` while they load: their peaks may coincide only now."""
REPLAY_LEAD_DIVISOR: Final = 32
"""A shard replays the AOF at most `--memory` divided by this ahead of the slowest one."""
REPLAY_STALL_S: Final = 10.0
"""It stops waiting for good if that one does not advance for so long."""
RUNTIME_TOUCH_S: Final = 3_600.0
"""How often the files in the runtime folder are made young again; systemd's cleaner removes what is ten days old."""
SAME_SIGNAL_S: Final = 1.0
"""A second signal that comes so soon after the first is the same one; a later one ends the stop by force."""
OPTION_NUMBER_MAX: Final = 2**53
"""A larger size or count in an option means this one, which a float holds exactly, and a 64-bit sum with room to spare."""
OPTION_DURATION_S_MAX: Final = 100 * 365 * 86_400
"""The same for a duration. Python's timeouts overflow at 292 years."""
RESTART_WINDOW_S: Final = 10.0
"""Deaths of a child within this time count as one series."""
RESTART_DELAY_S: Final = 0.1
RESTART_DELAY_S_MAX: Final = 5.0
RESTART_DELAY_SERVED_S_MAX: Final = 0.2
"""For a child that had served before it died: it heals within a second, however often that happens."""
RESTART_FAILED_DEATHS: Final = 5
"""Starts that failed in a row, after which a shard is reported as failed."""
WORKERS_HEAD_START_S: Final = 0.5
"""At a warm start the other processes begin when the workers serve, but no later than this."""
READERS_STOP_S_MAX: Final = 30.0
"""For the hub and the keeper, which may have to wait for a disk. At a stop the keeper has this long after each sign of progress."""
KEEPER_STOP_IDLE_S: Final = 1.5
"""A stopping keeper that can write nothing for so long, as on a full disk, gives up."""
KEEPER_STOP_FAILED_SNAPSHOTS_MAX: Final = 2
"""It also gives up when so many snapshots have failed."""
MALLOC_KEPT_BYTES: Final = 16 * 1024 * 1024
"""Free memory that a process of the instance keeps for its next messages."""
RESHARD_PARTS: Final = 16
"""Data of an earlier run move to another number of workers in so many parts: beside them so much memory is needed for a moment."""
RESHARD_SPARE_DIVISOR: Final = RESHARD_PARTS // 2
"""A move that the start can do without needs this part of the data's size free."""
RESHARD_ENTRY_BYTES: Final = 20
"""And this much for each entry, because an old shard keeps its index until all of it is copied."""
RESHARD_PART_BYTES_MIN: Final = 2 << 20
RESHARD_FRAME_BYTES: Final = 2 << 20
"""Copied at a time by each thread."""
PAGE_BYTES: Final = _engine.PAGE_BYTES
"""Write logs are whole pages."""
METRICS_CONNECTIONS_MAX: Final = 16
"""Connections to the metrics endpoint at a time; one more is closed at once."""
METRICS_UNACCEPTED_S: Final = 0.1
"""Pause after a connection that could not be accepted."""
METRICS_CONNECTION_S_MAX: Final = 5.0
"""A connection there that is silent for so long is closed."""
METRICS_CACHE_S: Final = 1.0
"""Scrapes within this time get the same figures: no number of scrapers costs a worker more than a call a second."""
METRICS_ANSWERS_S_MAX: Final = 1.0
"""A process that has not told its figures by then is reported as down."""
VIEW_ROWS_MAX: Final = 20
"""Hot keys, slow commands and patterns that `top` and the page show."""
VIEW_NAME_CELLS_MAX: Final = 200
"""They cut a longer name or command."""
VIEW_WARNING_CELLS_MAX: Final = 1_000
"""They cut a longer warning. An archive's error fits, with its cause at the end."""
PAGE_CONNECTIONS_MAX: Final = 16
"""Connections to the web page at a time; one more is closed at once."""
PAGE_REQUEST_BYTES_MAX: Final = 8_192
"""Request line and headers; a longer request gets status 431."""
PAGE_IDLE_S: Final = 5.0
"""The page's readings, samples and surveys end so long after the last request for them."""
PAGE_CURVE_S_MIN: Final = 5.0
PAGE_CURVE_S_MAX: Final = 300.0
"""Shortest and longest span that the page's hit ratio curve is measured over."""
PAGE_SURVEY_ENTRIES: Final = 100_000
"""About how many entries a survey for the page looks at."""
PAGE_SURVEY_S_MIN: Final = 60.0
"""Least time between two surveys of the memory for the page."""
PAGE_SURVEY_SHARE_MAX: Final = 0.002
"""Share of one core that these surveys may take: after a long one the pause is longer."""

assert RESTART_DELAY_SERVED_S_MAX <= RESTART_DELAY_S_MAX
assert TICK_MS_BUSY < TICK_MS_MAX < TICK_MS_QUIET

# --- transactions over several shards ---------------------------------------------------------------
TRANSACTION_LOOK_MS: Final = 10
"""How often one of the other shards looks whether the first has decided."""
TRANSACTION_HELD_S_MAX: Final = 5.0
"""A shard that has no decision by then, because the first shard's worker does not come back, takes it from that shard's log."""
TRANSACTION_ASIDE_MESSAGES_MAX: Final = 10_000
"""Messages that wait for a shard that is held; more are refused, for their senders to try again."""
TRANSACTION_ASIDE_BYTES_MAX: Final = 64 * 1024 * 1024

assert TRANSACTION_LOOK_MS < TRANSACTION_HELD_S_MAX * 1000

# --- replication ------------------------------------------------------------------------------------
REPLICAS_MAX: Final = 32
"""Replicas that one instance ships to."""
KNOWN_REPLICA_BYTES_MAX: Final = 1_000
"""Of a replica's id, name and addresses as they are stored for the next relay. Longer ones are truncated."""
PEERS_MAX: Final = 16
"""Instances that replicate each other."""
CHAIN_MAX: Final = 64
"""Instances that follow each other in a row."""
LINEAGE_MS_MAX: Final = 800
"""How long is waited for an instance to say whom it follows. Shorter than a greeting may take."""
QUESTIONS_MAX: Final = 64
"""What a relay asks other instances at a time, beside what it follows."""
FRAME_BYTES_MAX: Final = 1 << 20
"""Log records that a replica's worker gets at once, a larger group or value excepted."""
PUBLISH_FRAME_BYTES: Final = 128 << 10
"""The same in one published frame. ZeroMQ queues a thousand for each replica."""
UNAPPLIED_BYTES_MAX: Final = 256 << 20
"""Log records that wait in a replica's relay. It drops further frames, and fetches them later."""
FETCH_BYTES_MAX: Final = 1 << 20
"""Log records in one answer to a replica that has a gap."""
FETCH_BYTES_MIN: Final = 16 << 10
"""A replica that gets no answer asks for half as much, down to this: the less is on the wire, the sooner it comes undamaged."""
SLICE_BYTES: Final = 192 << 10
"""A slice of a full sync or slot move on a slow link."""
SLICE_BYTES_MAX: Final = 704 << 10
"""The same on a fast link: three steps. Copying a larger one delays requests on the same core. A slice may exceed its size by a bucket or a transaction; a larger value goes alone."""
SLICE_BYTES_MIN: Final = 32 << 10
"""The same while a relay serves very many copies."""
SLICE_COMPRESSED_BYTES_MAX: Final = 16 << 20
"""A larger slice is not compressed, because it would be in memory twice."""
SLICE_RETRY_MS: Final = 3
"""Pause before a slice that the source could not read is requested again."""
SLICES_AHEAD_S: Final = 0.5
"""A receiver chooses the size of slices so that all its requests are answered in about this time."""
SLICES_UNAPPLIED_BYTES_MAX: Final = 128 << 20
"""A replica requests no slices while its workers have so much of them to apply."""
STEP_BYTES_MAX: Final = 240 << 10
"""Records of a slice that a worker applies between two requests. They fit into the ring of its channel."""
PIECE_BYTES_MAX: Final = 1 << 20
"""Records in one answer of a relay: larger ones, as a value may be, go in pieces."""
COPY_BYTES_MAX: Final = 48 << 20
"""Slices that a source keeps for one shard and receiver. A larger value is kept alone."""
COPIES_BYTES_MAX: Final = 320 << 20
"""The same for all shards and receivers together, without the one that has the most."""
COPY_IDLE_S_MAX: Final = 30.0
"""A source ends the full sync of a shard that gets no request for so long."""
COPY_PRESSED_IDLE_S_MAX: Final = 8.0
"""The same while other copies wait for memory. A connection that takes no bytes for so long is closed."""
FETCHES_KEPT_MAX: Final = 4
"""Large parts of the logs that a relay keeps while replicas fetch them piece by piece."""
FETCH_KEPT_S: Final = 10.0
"""Without a question for it, such a part is dropped after this time."""
SLICES_IN_FLIGHT: Final = 4
"""Slices that a replica asks for ahead."""
COPIES_MAX: Final = 8
"""Shards that a replica copies at a time. With more, a log has longer to be overrun between two slices."""
FAST_LINK_BYTES_PER_S: Final = 32 << 20
FAST_COPIES_MAX: Final = 16
"""The same on a link that is at least so fast."""
SLICE_CONNECTIONS_MAX: Final = 8
"""Connections that carry the slices of a fast link. ZeroMQ encrypts each in one thread."""
BACKLOG_BYTES_MAX: Final = 32 << 20
"""The latest frames of its primary that a cluster node keeps, for its siblings after a failover."""
BACKLOG_FRAME_BYTES: Final = 200
"""What a kept frame costs beside its records."""
BACKLOG_ATTEMPTS_MAX: Final = 3
"""Connections over which a node tries to fetch its sibling's backlog before it takes a full sync."""
RELAY_DRAIN_S_MAX: Final = 1.0
"""How long a cluster node's relay waits for its workers at a stop, so that its positions are exact."""
REPLICAS_STOP_SILENCE_MS_MAX: Final = 60_000
"""A graceful stop does not wait for a replica that has been silent for longer. As Redis' `repl-timeout`."""
REPLICAS_STOP_S_MAX: Final = 10.0
"""How long a graceful stop waits for replicas."""
LEAVING_S_MAX: Final = 5.0
"""How long a planned restart waits for the acknowledgement of the writes before it."""
LEAVING_SILENCE_S_MAX: Final = 1.0
"""It does not wait for a primary, or for its own relay, that has been silent for longer."""
PAUSE_S_MAX: Final = RESTART_STEP_S_MAX
"""How long writes that need acknowledgements are delayed for a planned restart. A longer absence counts as a failure."""
TOGETHER_BYTES_MAX: Final = 64 << 20
"""Frames that a replica holds because others that belong to them are missing. Above it, it takes only the frames that they lack."""
PENDING_BYTES_MAX: Final = 64 << 20
"""Published frames that a replica keeps for one shard while an older gap is being fetched."""
APPLY_BYTES_IN_FLIGHT_MAX: Final = 16 << 20
"""Records that were given to a replica's own worker and are not applied yet; above it the relay stops reading."""
APPLY_PARTS_IN_FLIGHT: Final = 2
"""Messages that a replica's own worker has at a time: one that it applies, and the next."""
COPIED_FRAME_BYTES_MAX: Final = 64 << 10
"""Smaller frames are copied into ZeroMQ's memory, larger ones lent to it."""
TIMELINE_SAMPLES_MAX: Final = 2_048
"""Moments of a log that a relay remembers, to tell how long a replica has been behind."""
REVIEW_MS: Final = 20
"""How often a relay looks after what does not hang on single messages: which of its replicas are there and close, changes of role."""
RELAY_CALL_BYTES_MAX: Final = 1 << 20
"""What other instances ask a relay: only its answers are large."""
SUBSCRIPTION_BYTES_MAX: Final = 4 << 10
"""What a relay is told at the port of its logs, greeting included."""
PUBLISHED_BYTES_MAX: Final = 8 << 20
"""Records in a frame that is published; who follows fetches a larger one in pieces."""
PUBLISH_QUEUE_FRAMES: Final = 1_000
"""Frames that ZeroMQ queues for one slow replica; what it loses it fetches from the ring."""
PUBLISH_PAUSE_MS: Final = 3
"""While there are many writes, a relay publishes no more often than this: each frame costs every host that it comes to, whatever its size."""
UNAWAITED_PAUSE_MS: Final = 20
"""The same while all who follow are copying: a copy brings its own log with it."""
PUBLISH_PAUSE_RECORDS_PER_S: Final = 200_000
"""Many are more than this."""
PUBLISH_FRAME_PAUSE_MS: Final = 0.5
"""With many workers, few writes make many frames. A relay then pauses so long for each."""
PUBLISH_FRAMES_PAUSE_MS_MAX: Final = 5
PUBLISH_PAUSE_FRAMES_MIN: Final = 3
PUBLISH_PROMPT_S: Final = 1.0
"""A relay omits that pause for so long after a client has waited for an acknowledgement."""
PUBLISH_RATE_S: Final = 0.01
"""Writes are counted over so long."""
HEARTBEAT_MS: Final = 100
"""Pause between two heartbeats of each log: they tell a replica what it has not got, and how current it is."""
HEARTBEAT_LATE_MS: Final = 150
"""An idle replica sleeps this long after a heartbeat, unless the next one comes."""
ACK_PAUSE_MS: Final = 0.5
"""A replica that is busy applying acknowledges no more often than this; one that has applied everything, at once."""
ACK_PAUSE_MS_MAX: Final = 500
"""A replica that has nothing to acknowledge still says this often that it lives."""
FSYNC_POLL_MS: Final = 4
"""How often a replica with `--aof always` looks whether its disk has what it has applied. With other policies: REVIEW_MS."""
FSYNC_CHECKPOINTS_MAX: Final = 256
"""Applied positions that wait for a replica's disk. A further one replaces the newest."""
LINK_LOOK_MS: Final = 20
"""How often a link that lacks nothing looks whether it still does."""
LINK_SILENCE_MS_MAX: Final = 3_000
"""Without a heartbeat for this long a link is down; a replica without an acknowledgement as well."""
COPY_SILENCE_MS_MAX: Final = 12_000
"""The same while it copies: the upstream may be reading a value of hundreds of megabytes."""
LINK_RETRY_MS: Final = 250
"""Pause before a link that failed is tried again; doubles up to LINK_RETRY_MS_MAX."""
LINK_RETRY_MS_MAX: Final = 2_000
CLUSTER_LINK_RETRY_MS: Final = 20
"""The first such pause in a cluster, where writes wait for the standby."""
FETCH_RETRY_MS: Final = 1_000
"""An answer of the upstream that has not come by then is asked for again."""
ANSWER_S_MIN: Final = 1.0
"""A relay that has answered nothing for so long is connected to anew: a damaged length leaves a connection waiting for ever. Twice the time that
the last answer took, if that is more.
"""
ANSWER_S_MAX: Final = 8.0
RECONNECTS_MAX: Final = 10
"""Connections to a relay that bring no answer, after which the link is given up and begins anew."""
LOG_SILENCE_MS_MAX: Final = 2_000
"""Without a heartbeat for this long, a replica subscribes again, once. That loses frames, so it waits as long as writers do for a stalled relay."""
AWAY_MS: Final = 500
"""A relay that did not run for longer does not count that time as the others' silence."""
ASKED_MAX: Final = 1_000
"""Requests to an upstream whose answers are remembered to be waited for."""
READY_PATIENCE_S: Final = 2.0
"""A replica that starts without data has so long to get them before it says that it is there, without them."""
PEER_WAIT_S: Final = 3.0
"""A starting active-active peer serves without the data of a peer that it cannot follow for so long."""
PEER_CONNECTIONS_MAX: Final = 5
"""It also does so if that many connections have ended before it had caught up."""
SEEN_SAVE_S: Final = 1.0
"""How often a peer that takes writes stores its version vector."""
SEEN_LAG_MS: Final = 1_000
"""A crash makes a peer forget that it has seen the last writes of so long. Older ones count as late."""
SEEN_SLACK_MS: Final = 500
"""A running peer that has missed at most so much of a returning one deletes no key for its absence there."""
SEEN_SPANS_MAX: Final = 512
IDENTITY_SAVE_MS: Final = 100
"""How often a replica notes how far it has come. What it applied since then it applies again: that changes nothing."""
REPLICATION_LOOK_S: Final = 1.0
"""How often a router looks for a relay between directory changes."""
ARRIVALS_ASK_MS: Final = 2
"""How often a replica of a replica asks it which writes of the primary are there, while some come."""
ARRIVALS_ASK_MS_MAX: Final = 100
"""The same while none come."""
ARRIVALS_PATIENCE_MS: Final = 1_000
"""A question that is not answered by then is asked again."""
RELAY_POLL_MS: Final = 20
"""Longest sleep of a relay that waits for something, or belongs to a cluster node."""
RELAY_IDLE_MS: Final = 100
"""The same of any other relay that follows no instance."""
SWITCHOVER_S_MAX: Final = 10.0
"""Time for the replica to catch up while the primary takes no writes; then the primary goes on."""
SWITCHOVER_SIBLINGS_S: Final = 1.0
"""Extra time for the other close replicas to catch up, so that they can follow the new primary without a full sync."""
RELAY_TEXT_CHARS_MAX: Final = 1_024
"""Of a name, address or digest in a message between relays."""
HEARTBEATS_KEPT_MAX: Final = 64
"""Of one shard, at a replica that has not applied its log up to them yet."""
TERMS_MAX: Final = 64
"""Terms in an ancestry. An instance that has missed more promotions counts as unrelated."""
MEMBERS_MAX: Final = 64
"""Addresses of other copies that an instance remembers. It forgets the oldest."""
ADDRESS_CHARS_MAX: Final = 272
"""Of an address in an ancestry. A DNS name has up to 253."""
ANNOUNCEMENTS_MAX: Final = 16
"""Unanswered announcements of a primary. Well below QUESTIONS_MAX."""
ANNOUNCE_PAUSE_S_MAX: Final = 8.0
"""Between two announcements to an address, unless there are more addresses than seconds."""
FORMER_PRIMARIES_MAX: Final = 4
"""So many of the latest former primaries get an announcement every FENCE_RETRY_S."""
CONFLICT_LIFE_S: Final = 5.0
"""The status shows a conflict for so long after the other side's last message. Above LINK_RETRY_MS_MAX."""
LOST_TAIL_BYTES_MAX: Final = 32 << 20
"""The newest part of all write logs that is searched for lost writes, if only their stamps identify them."""
FENCE_RETRY_S: Final = 1.0
"""Between two attempts to tell a former primary of its successor."""
DETACH_TIMEOUT_MS: Final = 2_000
"""REPLICAOF NO ONE treats a primary as failed if it does not answer in this time. Well below RESP_TIMEOUT_S."""
ROLE_CHANGE_WAIT_S: Final = 2.0
"""Maximum time that each step of a role change waits for the workers."""
ROLE_CHANGES_MAX: Final = 64
"""Role changes that may wait for the workers at the same time."""
CLIENT_WAIT_S_MAX: Final = 1.0
"""A blocked client renews its wait at the worker so often, which bounds what a dead client leaves there."""
CLIENT_TURN_MS: Final = 5
"""A woken client has so long to take its element or lock. Then the worker wakes the next one."""
CLIENT_POLL_FIRST_S: Final = 0.001
CLIENT_POLL_LAST_S: Final = 0.02
"""A blocked client that cannot wait at a worker polls, with pauses that double between these two."""
FORWARD_GRACE_S: Final = 1.0
"""After a demotion with `forward_writes`, workers answer writes with UNAVAILABLE for this long: clients retry them through the router."""
FORWARD_DRAIN_MS_MAX: Final = 2_000
"""After a role change, a router waits this long for the replies of a former primary that still answers."""
FORWARD_HOLD_MS_MAX: Final = 60_000
"""A router holds the reply to a forwarded write at most this long for the write to be replicated."""
FORWARD_HOLD_MARGIN_MS: Final = 500
"""It sends the reply this long before the client's deadline in any case."""
LATE_WRITES_AGE_S: Final = 0.25
"""Once a replica lags by less than this, a local client with late writes asks whether they have arrived."""
FORWARD_REPLICAS_MAX: Final = 30
"""Replicas that a write may pass. It ends a circle before a router rejects the message for its frames."""
FORWARD_DOUBT_S_MAX: Final = 60.0
"""Outside of a cluster, the writes of a broken connection wait at most this long for the next connection."""
FORWARD_PROBE_S: Final = 5.0
"""Outside of a cluster, how often a forwarding router probes its primary and reads its clock."""
FORWARD_PROBES_PER_TIMEOUT: Final = 6
"""How often a cluster node's router probes its primary within `failover_after`."""
FORWARD_LOST_TIMEOUTS: Final = 2
"""A write that a cluster node forwards must reach the primary within this many times `failover_after`."""
DROP_SLICE_US: Final = 500
"""Time that one slice of dropping moved slots may hold a shard."""
MARK_SLICE_US: Final = 2_000
"""Time that one slice of marking, sweeping or sizing the index may hold a shard."""
VERIFY_BATCH_KEYS: Final = 128
"""Large collections that `verify` reads in one pipeline."""
VERIFY_PAGE_BYTES: Final = 256 * 1024
"""Target size of one page of a collection that `verify` reads."""
VERIFY_PAGE_ELEMENTS_MAX: Final = 1024
"""Most elements in such a page."""
VERIFY_SUSPECTS_MAX: Final = 10_000
"""Differing collections that `verify` collects before it compares them again."""
HELD_QUEUES_MAX: Final = 16
"""Different acknowledgement options that a worker's engine recognizes by itself. Python decodes all others, which is slower."""
HELD_REPLIES_MAX: Final = 100_000
"""Replies that a worker holds back until replicas or the disk have their writes."""

assert PUBLISH_PAUSE_MS <= UNAWAITED_PAUSE_MS < HEARTBEAT_MS
assert HEARTBEAT_MS < HEARTBEAT_LATE_MS < AWAY_MS
assert HEARTBEAT_MS * 5 < LOG_SILENCE_MS_MAX < LINK_SILENCE_MS_MAX
assert ACK_PAUSE_MS_MAX < AWAY_MS * 2
assert FETCH_BYTES_MIN < FETCH_BYTES_MAX
assert ANSWER_S_MIN < ANSWER_S_MAX
assert ACK_PAUSE_MS_MAX * 4 < LINK_SILENCE_MS_MAX
assert SLICE_BYTES_MIN <= SLICE_BYTES <= STEP_BYTES_MAX <= SLICE_BYTES_MAX
assert SLICES_AHEAD_S < ANSWER_S_MIN
# --- pub/sub channels -------------------------------------------------------------------------------
CHANNEL_NAME_BYTES_MAX: Final = _engine.HUB_WIRE["NAME_BYTES_MAX"]
"""Of a channel's name or a pattern."""
CHANNEL_MESSAGE_BYTES_MAX: Final = _engine.HUB_WIRE["PAYLOAD_BYTES_MAX"]
"""What `channel_message_size` may be set to."""
CHANNEL_SUBSCRIPTIONS_MAX: Final = _engine.HUB_WIRE["SUBSCRIPTIONS_MAX"]
"""Channels and patterns of one subscriber object."""
CHANNEL_PATTERNS_MAX: Final = 102_400
"""Different patterns in use at one hub."""
CHANNEL_TOPICS_MAX: Final = 10_000_000
"""Different topics subscribed to at one hub."""
CHANNELS_TRACKED_MAX: Final = 100_000
"""Channels whose sequence numbers a hub remembers beyond those that are subscribed to."""
GLOBS_CACHED_MAX: Final = 10_000
GLOB_CACHED_BYTES_MAX: Final = 64
"""These two have no effect, because the engine matches patterns without compiling them. The names are released."""
CHANNEL_MATCHES_CACHED_MAX: Final = 10_000
"""Channel names whose matching patterns are remembered."""
CHANNEL_SEEN_MAX: Final = 65_536
"""Messages from other hubs that are remembered, so that one which comes twice is delivered once."""
CHANNEL_HOPS_MAX: Final = 8
"""Hubs that a message passes."""
CHANNEL_UPSTREAMS_MAX: Final = 8
CHANNEL_FORWARDS_MAX: Final = 1_000
"""Messages that wait in a hub's loop to be forwarded."""
CHANNEL_REPLAY_REPLY_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of one reply; the client asks for the rest."""
CHANNEL_STATS_MAX: Final = 100
"""Channels that `stats` names."""
CHANNEL_EVENT_S: Final = 1.0
"""Least time between two warnings of one kind about one channel."""
CHANNEL_CHECK_S: Final = 1.0
"""A subscriber that has heard nothing for so long asks whether it missed something."""
CHANNEL_UNSUBSCRIBE_S: Final = 2.0
"""`unsubscribe` stops waiting for the last messages when the hub has been silent for so long."""
CHANNEL_PROBE_S: Final = 0.5
"""First wait for the answer to such a question before it is asked again."""
CHANNEL_PROBES_MAX: Final = 64
"""Questions of one such check; the next check goes on with the other topics."""
CHANNEL_CONFIRM_S: Final = 1.0
"""How long a hub holds back the confirmation of a subscription until its upstream has confirmed it."""
CHANNEL_LINK_S: Final = 1.0
"""Between two signs of life to an upstream; after CHANNEL_LINK_LOST_S without answer it is looked up
again.
"""
CHANNEL_LINK_LOST_S: Final = 4.0
CHANNEL_LINK_BYTES_PER_S_MIN: Final = 1024 * 1024
"""A large call to another hub extends that time by its duration at this rate."""
CHANNEL_MOVE_RETRY_S: Final = 0.005
"""The first pause before a subscriber follows a slot move. It doubles up to CHANNEL_CHECK_S."""
CHANNEL_REFRESH_S: Final = 0.25
"""The longest that a subscriber waits for the slot owners, which it looks at every CHANNEL_CHECK_S."""
CHANNEL_BACKLOG_S: Final = 10.0
CHANNEL_BACKLOG_BYTES_MAX: Final = 128 * 1024 * 1024
"""Messages that wait for another replica set's hub. Beyond either limit the oldest are lost."""
assert CHANNEL_MESSAGE_BYTES_MAX < CHANNEL_BACKLOG_BYTES_MAX
CHANNEL_BROADCAST_BYTES_MAX: Final = 512 * 1024
"""Of one call to another hub, unless it is a single message."""
CHANNEL_BROADCAST_RETRY_S: Final = 0.1
"""The pause after another set's hub has answered that it is not the primary's."""
CHANNEL_MISSED_MAX: Final = 10_000
CHANNEL_MISSED_BATCH_MAX: Final = 128
"""Channels whose losses a hub remembers for another set, and reports in one call."""
assert CHANNEL_MISSED_BATCH_MAX * CHANNEL_NAME_BYTES_MAX <= CHANNEL_BROADCAST_BYTES_MAX
CHANNEL_ORIGINS_MAX: Final = 4_096
"""Hubs of other sets whose latest message number is remembered."""
CHANNEL_TAIL_MS: Final = 5
"""Between two reads of the write logs, for near caches, or for key events while writes keep coming."""
CHANNEL_RECEIVE_MESSAGES: Final = 32
"""Frames that ZeroMQ reads ahead on a pub/sub connection, whatever their size. Further ones wait at the sender."""
CHANNEL_QUEUE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Messages that wait at the hub for one subscriber, I/O thread of the Redis port, or upstream hub."""
CHANNEL_MULTIPLEXED_QUEUE_BYTES_MAX: Final = CHANNEL_QUEUE_BYTES_MAX
"""Its released name."""
CHANNEL_STREAMS_MAX: Final = 16_384
"""Connections to a hub's plain unix socket; one more is closed at once."""
CHANNEL_STREAM_TOPICS_MAX: Final = 3 * CHANNEL_TOPICS_MAX
"""Topics and probes of one such connection, which may be that of a gateway with all its clients; one more ends it."""
CHANNEL_STREAM_READ_BYTES: Final = 64 * 1024
"""What one read from such a connection takes: the others' turn comes after it. Python allocates so much for each read; from 128 KB on that is a mapping
of its own, which costs ten times what the read does."""

assert CHANNEL_LINK_S < CHANNEL_LINK_LOST_S

# --- persistence ------------------------------------------------------------------------------------
BLOCK_BYTES_MAX: Final = (2 << 30) + (64 << 20)
"""Records in one block of a file, stored or not: as large as the largest group that a log can ship."""
FILE_META_BYTES_MAX: Final = 1 << 20
"""Text in a file's header."""
MANIFEST_BYTES_MAX: Final = 32 << 20
"""Libraries of functions stand in it: LIBRARIES_BYTES_MAX in base64, and the shards."""
STREAM_THREADS_MIN: Final = 2
STREAM_THREADS_MAX: Final = 32
"""Shards that one process streams at a time: half of the cores, within these limits."""
SNAPSHOT_BLOCK_BYTES: Final = 1 << 20
"""Records in one block of a snapshot, before compression."""
SNAPSHOT_LARGE_VALUE_BYTES: Final = 2 << 20
"""The threads of a snapshot take turns for larger values."""
SNAPSHOT_COMPRESSORS_BYTES_MAX: Final = 128 << 20
"""The working memory of zstd in all threads of a snapshot."""
SNAPSHOT_FLUSH_BYTES: Final = 8 << 20
"""After so much of a file the kernel is told to write it, so that the final sync is short."""
SNAPSHOT_POLL_MS: Final = 5
"""How often a snapshot reads the logs of the shards that it has walked."""
BLOCK_COMPRESSED_BYTES_MAX: Final = 16 << 20
"""A large value that does not compress to this is stored as it is, so that it is in memory only once."""
EXPORT_FRAME_BYTES: Final = 256 << 10
"""Entries that an export reads at a time."""
RESTORE_AHEAD_BYTES: Final = 8 << 20
"""A loading shard reads the next block only while it holds fewer bytes of records that are not applied yet."""
RESTORE_AHEAD_ALL_BYTES: Final = 128 << 20
"""The same for all shards together."""
ROUND_LOOKS: Final = 8
"""How often who reads the logs looks for the rest of a transaction over several shards before it does something else."""
ROUND_PAUSE_S: Final = 50e-6
"""Between two of these looks."""
ROUND_BYTES_MAX: Final = 64 << 20
"""Log that the keeper holds while such a rest is missing; more stays in the rings."""
AOF_FRAME_BYTES: Final = 256 << 10
"""Log records in one block of the append-only file, a larger group or value excepted."""
AOF_LAG_BYTES_MAX: Final = 64 << 20
AOF_SHARD_LAG_BYTES_MIN: Final = 4 << 20
"""Writes wait while the append-only file lacks a shard's equal part of the former, but at least the latter."""
AOF_LAG_S_MAX: Final = 0.3
"""That permitted lag is halved whenever the keeper has not caught up within this time."""
COMPACTION_CHECK_S: Final = 0.1
"""How often the keeper compares the size of the append-only file with its limit and with the free disk space."""
ASIDE_LATEST_SETS: Final = 2
"""How many of the latest sets of replaced files stay in `aside/`, in addition to the largest and a former primary's latest."""
ASIDE_SIZE_CHECK_S: Final = 0.5
"""How often the keeper notes the size of the data, by which those sets are compared."""
DIRECTORY_READS_MAX: Final = 100
"""Attempts to read a data directory between two of the keeper's removals."""
FILES_CHECK_S: Final = 5.0
"""How often the keeper checks that the files of a cold start still exist."""
SEGMENTS_CHECKED_MAX: Final = 128
"""Of more segments than this, each of those checks looks only at a part."""
SEGMENTS_DELETED_MAX: Final = 256
SEGMENTS_DELETION_S_MAX: Final = 0.005
"""Between two rounds of writes, the keeper deletes at most so many segments, and for about so long."""
COMPACTION_SEGMENTS_MAX: Final = 5_000
"""Without timed snapshots, so many segments cause a compaction. With an archive, that is one in 3.5 days."""
COLD_START_EXCESS_MAX: Final = 1.1
"""Under noeviction, a start keeps the regions if they hold so many times its memory. A new load is more compact."""
ARCHIVE_CHECK_S_MIN: Final = 10.0
"""The keeper lists its archive after so long, or after `--archive-every` if that is longer."""
ARCHIVE_LISTED_OBJECTS: Final = 500
"""An archive with more objects is listed less often, in proportion."""
SNAPSHOT_SPARE_BYTES: Final = 64 << 20
"""Writes are throttled while the disk has less free than this, beyond what the running snapshot needs."""
THROTTLED_LAG_BYTES: Final = 16 << 10
"""What each shard may then write in one sleep of the keeper."""
DISK_RESERVE_BYTES_MAX: Final = 256 << 20
"""The recovery window is shortened to keep this much of the disk free, or a quarter of the AOF's room if that is less."""
SHORT_WINDOW_WARNING_S: Final = 86_400.0
"""How long `status` and `doctor` report that."""
SCHEDULE_NOTE_S: Final = 1.0
"""How often the keeper notes the writes since the last backup, if they decide when the next one is due."""
COMPACTION_RETRY_S: Final = 60.0
"""The pause after a failed compaction, which may have filled the disk."""
COMPACTION_EARLY_BYTES_MIN: Final = 4 << 20
"""A smaller append-only file is not compacted for lack of disk space."""
KEEPER_STATUS_S_MAX: Final = 1.0
"""INFO waits for the keeper until its turn is this old, and then answers from shared memory."""
KEEPER_STATUS_S_MIN: Final = 0.1
INFO_STALL_S: Final = 2.0
"""INFO reports an error while a turn of the keeper, or an fsync, has lasted this long."""
KEEPER_IDLE_MS: Final = 100
"""How long the keeper sleeps while nothing is written."""
KEEPER_POLL_MS: Final = 20
"""Longest sleep of a keeper that has something to do at a time."""
SYNC_MS: Final = 1_000
"""Between two syncs with `aof everysec`."""
SYNC_GATHER_US: Final = 400
"""With `aof always` a sync that several writers wait for begins no later than this after the first of them."""
UNSYNCED_BYTES_MAX: Final = 8 << 20
"""With more the next sync of the append-only file begins at once, unless one is under way."""
SNAPSHOT_LATE_S: Final = 60.0
"""A snapshot that is late by this is told of as overdue."""
PERSISTENCE_RETRY_MS: Final = 1_000
"""After a full disk: how often it is tried again."""
DURABLE_WAIT_S_MAX: Final = 10.0
"""A reply that waits for the disk waits no longer than this."""
DATA_KEYS_MAX: Final = 16
"""Keys in a key file: the one that encrypts, and older ones."""
KEY_FILE_BYTES_MAX: Final = 16 << 10
ARCHIVE_PART_BYTES: Final = 8 << 20
"""Of an object, sent or fetched at a time."""
ARCHIVE_PARTS_MAX: Final = 10_000
"""Of one object (S3): a larger one goes in larger parts."""
ARCHIVE_PARTS_AT_ONCE: Final = 4
"""Parts of one object that are under way together."""
ARCHIVE_CLAIM_S: Final = 3600.0
"""Somebody who began to send something, and has not finished it after this time, does not keep others from it any more."""
ARCHIVE_OWNER_RENEW_S: Final = 20.0
"""A keeper shows so often that it still owns its archive, or at each listing if those are more frequent."""
ARCHIVE_OWNER_MISSES_MAX: Final = 3
"""An archive's owner counts as dead when it has missed so many renewals."""
ARCHIVE_RIVAL_SILENCE_S: Final = 86_400.0
"""The same, for an instance that has run at the same time as that owner."""
ARCHIVE_FETCHES_AT_ONCE: Final = 4
"""Objects that a restore fetches together."""
ARCHIVE_TIMEOUT_S: Final = 120.0
"""For one request to an object store, with the part that it carries; and for all attempts at one together."""
ARCHIVE_RETRIES: Final = 5
"""Of one request, by a restore, with growing pauses."""
ARCHIVE_RETRY_S: Final = 1.0
"""First pause of the archiver after an error; it doubles up to ARCHIVE_RETRY_S_MAX."""
ARCHIVE_RETRY_S_MAX: Final = 60.0
ARCHIVE_SLOTS_LOOK_S: Final = 0.05
"""How often at most a keeper with an archive checks whether the slot owners have changed."""
ARCHIVE_LATE_S: Final = 900.0
"""An archive counts as old when a finished file has waited so long for its upload."""
ARCHIVE_STOP_S: Final = 5.0
"""At an ordered stop: how long the keeper waits for the last segment to be archived."""
ARCHIVE_HELD_SEGMENTS_MAX: Final = 128
"""Segments that stay on disk because they are not archived yet; with more the oldest go."""

# --- RESP port --------------------------------------------------------------------------------------
RESP_PROCESSES_MAX: Final = 64
RESP_CLIENTS_MAX: Final = 100_000
RESP_DESCRIPTORS_KEPT: Final = 128
"""Of a gateway, for everything but its clients."""
RESP_WORKERS_PER_THREAD: Final = 2
RESP_DRAIN_S_MAX: Final = 5.5
"""How long a stopping gateway waits for the replies to commands that have begun. Above RESP_TIMEOUT_S."""
RESP_THREADS_MAX: Final = 24
"""I/O threads of the gateways: one for so many workers, and at most so many, because a write log has 32 places for tailers."""
RESP_INLINE_BYTES_MAX: Final = 64 * 1024
"""A line: an inline command, or the length of an array or argument."""
RESP_KEEPALIVE_S: Final = 300
"""A client that has been silent for so long is asked by TCP whether it is there (CONFIG SET tcp-keepalive)."""
RESP_UNREAD_BYTES_MAX: Final = 1024 * 1024 * 1024
"""What a client may send while its blocking command waits; with more it is closed (CONFIG SET client-query-buffer-limit)."""
RESP_QUERY_LIMIT_BYTES_MIN: Final = 1024 * 1024
"""The least that this can be set to."""
RESP_DEATHS_MAX: Final = 2
"""A request is refused once workers have died in it so often."""
RESP_LOSSES_MAX: Final = 8
"""The same, for each shard, if they have died while it waited."""
RESP_HANDED_RESULT_BYTES: Final = 1 << 20
"""With so many bytes of results, Python returns the rest of a pipeline to the port."""
RESP_TIMEOUT_S: Final = 5.0
"""For one message to a worker, retries included."""
RESP_FAILOVER_HOLD_MS: Final = 3_000
"""A cluster node holds commands for this long during a failover, or for twice `failover_after` if that is longer."""
RESP_REDIRECT_HOLD_MS: Final = 500
"""A replica, or the target of a slot move, waits this long for a slot before it redirects a command."""
RESP_DRAIN_MS: Final = 3_000
"""For this long a former primary closes each Redis connection after a command, so that its client looks for the new one."""
RESP_ROLE_POLL_MS: Final = 50
"""A gateway in a cluster reads its node's role and lease this often, and after each packet."""
RESP_HELD_POLL_MS: Final = 5
"""The same while commands are held."""
RESP_QUORUM_ASK_S: Final = 2.0
"""How long SENTINEL CKQUORUM waits for the primary's agent, and for each of its ports."""
RESP_REPLICAS_ASK_S: Final = 0.1
"""SENTINEL REPLICAS waits this long for the primary's list of healthy replicas. Clients give Sentinels short timeouts."""
RESP_REPLICAS_KNOWN_S: Final = 1.0
"""That list is reused for this long."""
RESP_REVIEW_MS: Final = 50
"""How often the gateway looks whether a worker that it waits for was replaced."""
RESP_BIND_S_MAX: Final = 3.0
"""How long a port that is still taken is waited for."""
RESP_DEBUG_SLEEP_S_MAX: Final = 1_000_000.0
RDB_SYNC_BYTES_MAX: Final = 512 * 1024 * 1024
"""The reply to SYNC, which a gateway builds in its memory."""
RESP_SLOWLOG_ENTRIES_MAX: Final = 100_000
RESP_SLOWLOG_SENDERS_MAX: Final = 256
"""Messages that took long, of which a gateway remembers who sent them."""
RESP_ERROR_CODES_MAX: Final = 128
"""Rows of INFO errorstats; one more for all others."""
RESP_TRACKED_KEYS_MAX: Final = 1_000_000
"""Keys of which a gateway remembers who read them; with more the oldest are said to be invalid (CONFIG SET tracking-table-max-keys)."""
RESP_TRACKING_PREFIXES_MAX: Final = 10_000
"""CLIENT TRACKING ON BCAST PREFIX ...: of one client."""


MIGRATE_TIMEOUT_MS: Final = 1_000
"""For each answer of the other server, where MIGRATE says 0."""
MIGRATE_TRIES_MAX: Final = 10
"""How often MIGRATE sends a key that is written to meanwhile."""

# --- scripts ----------------------------------------------------------------------------------------
SCRIPT_HUB_START_S: Final = 1.0
"""How long a script's PUBLISH waits for the supervisor to start the hub."""

# --- moving data in and out -------------------------------------------------------------------------
MOVED_RECORD_BYTES_MAX: Final = 1 << 30
"""One record of an export: a value of 512 MiB as base64, its key, and the framing."""
MOVED_READ_BYTES: Final = 1 << 18
"""What is read from a file at a time."""
MOVED_PAGE_ELEMENTS: Final = 10_000
"""Elements of a collection that are written at a time: others wait for a worker as long."""
MOVED_PAGE_BYTES: Final = 1 << 20
"""Bytes of them, a larger single one excepted."""
EXPORT_TIMEOUT_S: Final = 60.0
"""For one collection, whatever its size."""
EXPORT_SCAN_KEYS: Final = 1_000
"""Keys that an export asks of another node in one SCAN."""
EXPORT_BATCH_BYTES: Final = 4 << 20
"""Values that it reads in one pipeline, a larger single one excepted."""
IMPORT_BATCH_COMMANDS: Final = 1_000
IMPORT_BATCH_BYTES: Final = 4 << 20
"""Keys and values of one batch of an import, a larger single one excepted."""
IMPORT_KEY_LIST_BYTES_MAX: Final = 16 << 20
"""An import lists the keys that it wrote, to check them at the end. A longer list goes to a temporary file."""
IMPORT_NAMED_KEYS_MAX: Final = 20
"""Keys that an import names on stderr because they did not arrive. All of them are counted."""
AOF_MANIFEST_BYTES_MAX: Final = 1 << 20
AOF_TRANSACTION_BYTES_MAX: Final = 4 << 30
"""One MULTI of a Redis AOF, which an import holds in memory until its EXEC."""
REDIS_DATABASES_MAX: Final = 1 << 16
"""Databases of a Redis that an import probes for keys."""
REDIS_PAGE_KEYS_MAX: Final = 10_000
"""Keys that one SCAN of a Redis is asked for."""
IMPORT_STATE_S: Final = 1.0
"""How often an import from a Redis notes how far it has come."""
REDIS_TIMEOUT_S: Final = 30.0
"""A Redis that has not answered by then is taken for gone."""
IMPORT_NOTE_BYTES_MAX: Final = 1 << 20
"""What an import that follows a Redis keeps in a worker of the target: some hundred bytes for each Redis node."""
FOLLOW_SPOOL_MEMORY_BYTES_MAX: Final = 64 << 20
"""Received data that wait in memory, for all primaries together. More waits in temporary files."""
FOLLOW_SPOOL_FILE_BYTES: Final = 64 << 20
"""One of those files. Each is deleted when it has been read."""
FOLLOW_READ_BYTES: Final = 1 << 20
FOLLOW_FRAME_BYTES: Final = 1 << 20
"""Commands that are sent to a worker at a time, a larger transaction excepted."""
FOLLOW_POLL_S: Final = 0.2
"""How often an import asks for the source's offset, acknowledges, and updates its state in the target."""
FOLLOW_PROBE_TIMEOUT_S: Final = 2.0
"""For connecting to a Redis node, and for asking it who the primary is."""
FOLLOW_SILENCE_S: Final = 60.0
"""A replication link without any data for so long is broken. Redis' `repl-timeout` has the same default."""
FOLLOW_DEAD_S: Final = 5.0
"""An import whose state has not changed for so long has ended, and another one may take its lock."""
CUTOVER_PAUSE_S: Final = 5.0
"""The pause of the source's writes before the target opens. A cutover that needs longer is given up."""
CUTOVER_DUMP_BYTES_MAX: Final = 128 << 20
"""Of a key that takes more memory in Redis, a cutover compares only the length and the TTL."""
CUTOVER_HOLD_S: Final = 86_400.0
"""The pause after the target has opened. It has to outlast a killed cutover, or the held writes would be lost."""

assert IMPORT_BATCH_COMMANDS <= CLIENT_BATCH_COMMANDS_MAX
assert MOVED_PAGE_BYTES <= IMPORT_BATCH_BYTES <= REQUEST_BYTES_SOFT_MAX

# Users of the RESP port.
ACL_USERS_MAX: Final = 10_000
ACL_RULES_MAX: Final = 1_000
"""Rules on commands, keys and channels of one user, or of one of its selectors."""
ACL_SELECTORS_MAX: Final = 32
ACL_PASSWORDS_MAX: Final = 32
ACL_FILE_BYTES_MAX: Final = 4 * 1024 * 1024
ACL_LOG_ENTRIES: Final = 128
ACL_LOG_ENTRIES_MAX: Final = 10_000
ACL_LOG_SHOWN: Final = 10
ACL_LOG_OBJECT_CHARS_MAX: Final = 128
ACL_GENPASS_BITS_MAX: Final = 4_096
RESP_LOGIN_ARGUMENTS_MAX: Final = 10
"""Arguments of a request of a client that has not logged in yet."""
RESP_LOGIN_BULK_BYTES_MAX: Final = 16 * 1024
"""Bytes of one of them."""
RESP_SECRET_BYTES_MAX: Final = 4_096

# --- history and doctor -----------------------------------------------------------------------------
HISTORY_HOUR_ROWS: Final = 360
HISTORY_DAY_ROWS: Final = 1440
HISTORY_EVENTS_MAX: Final = 1000
HISTORY_KIND_EVENTS_MAX: Final = 10
HISTORY_KIND_WINDOW_S: Final = 3600
"""One kind of event takes so many records in this time; the last record counts the rest."""
HISTORY_LOOK_S: Final = 0.9
"""The supervisor, which wakes every second, reads the regions at most this often, and after each report."""
HISTORY_SHARDS_PER_S: Final = 16
"""With more shards it reads less often."""
HISTORY_QUIET_S: Final = 60
"""Evictions or refusals have ended when there were none for so long."""
HISTORY_CLOCK_STEP_S: Final = 1.0
HISTORY_STALL_S: Final = 5.0
LOOKUP_STALL_S: Final = 2.0
"""Doctor reports a reader whose lookup has kept free memory from going back to the system for longer."""
REPLICA_BEHIND_S: Final = 5.0
"""History and doctor report a replica that is further behind."""

# --- collections ------------------------------------------------------------------------------------
HASH_COMPACT_ENTRIES: Final = 512
"""The default of `--hash-compact-entries`, as in Redis."""
COMPACT_ENTRIES_MAX: Final = _engine.COMPACT_ENTRIES_MAX
"""Elements of a compact collection, whatever is configured: it is written anew with every change."""
COMPACT_BYTES_MAX: Final = 65_522
"""Bytes of its fields, values and members: as many as an element of a large one may have."""

# --- the cache object -------------------------------------------------------------------------------
CACHE_TAGS_MAX: Final = 16
CACHE_TAG_BYTES_MAX: Final = 96
CACHE_TTL_S_MAX: Final = 10**12
CACHE_KEY_DEPTH_MAX: Final = 32
"""Nesting of tuples in a key."""
CACHE_TUPLE_DEPTH_MAX: Final = 512
"""Nesting of tuples in a value that is stored without pickle."""
VIEW_BUFFERS_MAX: Final = 65_536
"""Arrays of one value that a view shares. Further ones are copied."""
PRIVATE_VIEW_BYTES_MIN: Final = 4 << 20
"""A smaller value is copied, which is faster than a mapping and its page faults."""
PRIVATE_VIEWS_MAX: Final = 4096
"""In one process; further ones are copies. Each takes up to 3 of the 65,530 mappings that Linux allows by default."""
VIEW_VERIFIED_KEYS_MAX: Final = 65_536
"""Keys whose signature or checksum a cache remembers as verified."""
CACHE_CHECKED_TYPES_MAX: Final = 1_024
"""Types whose pickles a process remembers as readable."""
PICKLE_KEYED_HMACS_MAX: Final = 64
"""Signing keys for which a process keeps an initialized HMAC."""
PICKLE_KEY_CHARACTERS_MIN: Final = 16
"""Of a key from SHMCACHE_PICKLE_KEY or its file. Any reader of a signed value can try keys offline."""
PICKLE_KEY_FILE_BYTES_MAX: Final = 65_536
CACHE_CHECK_TTL_MS: Final = 10_000
"""The TTL of the key that `Cache.check` writes, in case it cannot delete it."""
CACHE_SCAN_RESTARTS_MAX: Final = 5
"""A scan of a cache's keys starts again after a failover, so many times."""
CACHE_SCAN_KEYS: Final = 1_000
"""`clear` with a prefix looks at so many keys at a time."""
CACHE_BATCH_KEYS: Final = 10_000
"""Keys in one call to the server, which has its own timeout, and in one call of `load_many`."""
CACHE_POLL_S: Final = 0.02
"""A greenlet asks so often for a lock, or for a value that another process is loading."""
CACHE_WARNING_EVERY_S: Final = 60.0
TTL_JITTER: Final = 0.05
"""A computed value ends earlier by up to this share of its time."""
MEMO_ARGUMENT_CHARACTERS_MAX: Final = 200
"""Longer arguments stand in a key as their digest."""
MEMO_KEPT_RESULTS_MAX: Final = 128
"""Decoded results that a function with `copy=False` keeps in each process."""
MEMO_KEPT_VIEW_SWEEP_S: Final = 1.0
"""How often a process drops the kept results of values that were replaced, deleted or have expired."""
MEMO_KEPT_VIEW_SWEEPS_MAX: Final = 600
"""A kept view without a hit is dropped after so many sweeps, because its pin prevents eviction."""
MEMO_UNPICKLED_CACHES_MAX: Final = 16
"""Cache objects that a process keeps for memoized functions that it has unpickled."""
MEMOIZE_TAKEOVER_MS: Final = 600_000
"""A memoized call replaces a rival's result at most once in this time. It also limits a variant's TTL and `stale`."""
FINGERPRINT_CACHE_ENTRIES: Final = 4_096
"""Code objects, classes and function names of which a process remembers what it has computed."""
THREAD_LOCAL_SEARCH_OBJECTS_MAX: Final = 200
"""A refresh looks for thread-locals in so many nested objects, the nearest first. It skips a container with more items."""
FINGERPRINT_DEPTH_MAX: Final = 40
FINGERPRINT_OBJECTS_MAX: Final = 200_000
"""Results that depend on a value with more or more deeply nested objects are not shared between processes."""
FINGERPRINT_BYTES_MAX: Final = 256 << 20
"""Captured arrays are read up to this total size. A further one counts by its identity, as a connection does."""
LOAD_TIMEOUT_S: Final = 30
LOAD_TIMEOUT_S_MAX: Final = 365 * 86_400
FUNCTION_TAG_S: Final = 30 * 86_400
"""The tag that all results of a memoized function share outlasts a load of half this length without renewal."""
FUNCTION_TAG_SUFFIXES_MAX: Final = 255
"""In a sharded cluster that tag has so many further names, all of which `cache_clear` deletes. Never lower it."""
LOAD_ERROR_BYTES_MAX: Final = 1_000
"""Waiters get so much of the text of a load's exception."""
LOAD_ERROR_DETAIL_BYTES_MAX: Final = 16_000
"""Waiters in other processes get an exception's original class if its arguments and attributes fit."""
LOAD_ERROR_CLASSES_MAX: Final = 256
"""Subclasses of LoadFailed and an original class that a process keeps for reuse."""
LOAD_FAILED_REST_MS: Final = 1_000
"""Nobody tries again for so long after a refresh has failed."""
WAITERS_MAX: Final = 65_536
"""Requests that wait at one worker for a lease or lock; further ones do not wait. The engine's limits: docs/internals/leases.md."""
WAITERS_BYTES_MAX: Final = 64 * 1024 * 1024
RESP_LEASES_MAX: Final = 1_024
"""The newest leases of a Redis connection end with it; older ones by their time."""
WAITERS_PER_TURN: Final = 64
"""Waiters that a worker answers before it looks for other requests."""
ROOM_WAIT_S_MAX: Final = 30.0
"""How long a write waits for room, unless its deadline is sooner. Then it evicts for itself, or is refused."""
ROOM_WAIT_MESSAGES_MAX: Final = 65_536
ROOM_WAIT_BYTES_MAX: Final = 2 * MESSAGE_BYTES_MAX
"""Writes that wait for room at one worker, with the requests behind them. Above either limit all waits end."""
PACING_POLL_MS: Final = 1
"""How often a write that waits for a tailer of the write log checks it."""
PACING_REPLY_S: Final = 0.1
"""Such a write is refused at least so long before its deadline, so that the refusal arrives in time."""
ROOM_ATTEMPTS_MAX: Final = 8
"""How often one write waits for room."""
ROOM_SPARED_KEYS_MAX: Final = 4_096
"""Keys of a waiting write that another shard is asked not to evict."""
ROOM_SLICE_US: Final = 500
"""How long a worker evicts for a waiting write before it looks for other requests."""
BORROW_S_MAX: Final = 5.0
"""How long the supervisor may take to move the memory that a write needs."""
BORROW_GRACE_S: Final = 0.5
"""If its answer is later by this much, the worker refuses writes that need to borrow until the answer comes."""
BORROW_PAUSE_MS_PER_SHARD: Final = 25
"""After a refusal, small writes do not borrow for this time multiplied by the number of shards."""
BORROW_FREE_S_MAX: Final = 0.25
"""How long a large write waits for other shards' free memory before it evicts."""
BORROW_FREE_PAUSE_S: Final = 1.0
"""If there was too little, writes do not ask for this long."""
LEASE_REMOTE_MS: Final = 900
"""A lease whose holder has no line to the worker ends so long after its last renewal."""
LEASE_RENEW_MS: Final = 250
LEASE_MS_MAX: Final = _engine.MAX_LEASE_MS
"""The longest hold and the longest wait that a server accepts."""
REFRESH_THREADS_MAX: Final = 4
REFRESHES_MAX: Final = 1_000
"""Keys that wait for a refresh in one cache object; further stale values stay as they are."""
REFRESH_REST_MS: Final = 100
"""A process does not ask again for so long while another one refreshes a key."""
RENEWAL_IDLE_S: Final = 2.0
"""The renewal thread stays so long after the last lock, permit or lease has ended."""
LOCK_CANCEL_WAIT_S: Final = 0.5
"""An interrupted call of `Client.lock` waits so long for its key's deletion. With asyncio, that then goes on in a task."""
PERMIT_CLUSTER_MS: Final = 2_000
"""LEASE_REMOTE_MS for a permit of an instance with replicas, where a renewal may pass two routers."""
RENEWAL_RETRY_S: Final = 0.1
"""With replicas, a renewal of a lock or permit that has failed is repeated after this time."""
RENEWAL_FORWARDED_S_MAX: Final = 0.6
"""The timeout of renewals at a forwarding replica. A forwarded write also waits until the replica has it."""
LOCK_CONFIRMATIONS_MAX: Final = 3
"""Attempts to get a new lock to the standby while half of its TTL is left."""
LOCK_TTL_S: Final = 10
LOCK_TTL_S_MIN: Final = 0.01
PERMIT_TTL_S_MAX: Final = 600
"""The longest `hold_ms` that a worker takes."""
LOCK_WAIT_MS: Final = 60_000
"""One wait for a lock or permit; a caller that waits longer asks again, and keeps its place."""
CACHE_REPORT_S: Final = 0.25
"""Over TCP, a cache sends its hits, misses and loads this long after the first one that it has not sent."""
CACHE_REPORT_TIMEOUT_S: Final = 1.0
CACHE_REPORT_CALLS_MAX: Final = 100_000
"""Calls whose counts wait to be sent. Beyond them the oldest are dropped."""
CACHE_REPORT_ROWS_MAX: Final = 256
"""Functions in one report. Further ones count in the row of all others."""
LOOP_WRITE_ITEMS_MAX: Final = 400
LOOP_WRITE_BYTES_MAX: Final = 64 << 10
"""Django's asynchronous writes encode and decode a value with more items or bytes in a thread."""
LOOP_WRITE_PAUSE_S: Final = 0.1
"""While a reply is overdue, further such writes start in a thread for at most this time."""
LOOP_WRITE_TURN_S: Final = 0.000_5
"""Such writes yield to the event loop when they have taken this time together."""
OUTAGE_PROBE_S: Final = 0.05
OUTAGE_PROBE_TIMEOUT_S: Final = 1.0
"""After a call has timed out, the other shards count as down unless they answer within this time."""
OUTAGE_QUIET_S: Final = 30.0
"""A server that is down is not probed any more when no call has come for so long."""
OUTAGE_REVISIT_S: Final = 1.0
"""So often a caller probes a server that is down, and deletes old values, because a thread may get no time."""
OUTAGE_REVISIT_WAIT_S: Final = 0.1
"""The time that the caller spends on either."""
DROPPED_KEYS_MAX: Final = 10_000
"""Keys of dropped writes that a process lists for one server. Further keys go into a Bloom filter."""
DROPPED_KEY_BYTES_MAX: Final = 1_024
"""Longer keys go into the filter, too."""
DROPPED_FILTER_BYTES: Final = 4 * 1024 * 1024
"""With a million keys in the filter, 2 in 10,000 other keys are taken for dropped ones."""
DROPPED_REPAIR_S: Final = 0.2
"""How often a thread tries to delete the old values of those keys."""

# Sampled accesses
SAMPLES_POLL_S: Final = 0.05
HOT_KEYS_MAX: Final = 256
"""Keys that are remembered of each second."""
HOTKEYS_COUNT_MAX: Final = 64
"""Keys in the reply of HOTKEYS GET, as in Redis."""
HOT_WINDOW_S_MAX: Final = 600
CURVE_KEYS_MAX: Final = 32_768
CURVE_SAMPLES_PER_S_MAX: Final = 10_000
"""Both are for all shards together. Beyond either the curve follows half as many keys."""
CURVE_S_MAX: Final = 86_400

# --- the near cache ---------------------------------------------------------------------------------
NEAR_STALE_S_MAX: Final = 1.5
"""A read that begins so long after a write sees it."""
NEAR_WAIT_MS_MAX: Final = 250
"""The hub holds a call so long if no copy ends."""
NEAR_CALL_S: Final = 3.0
NEAR_CALL_KEYS_MAX: Final = 256
"""Added by one call; as many may be dropped."""
NEAR_RETRY_S: Final = 0.25
NEAR_RETRY_S_MAX: Final = 10.0
"""The pause after a failed call doubles up to this."""
NEAR_SECOND_READ_S: Final = 10.0
NEAR_AGE_MS_MAX: Final = 60_000
"""Then a copy is read anew, so that the server's eviction sees that the key is in use."""
NEAR_IDLE_S: Final = 60.0
"""A near cache that is not read for so long gives up its copies and its thread."""
NEAR_ENTRIES_MAX: Final = 100_000
NEAR_BYTES_MAX: Final = 64 << 20
"""Keys and values of one near cache, as they are stored."""
NEAR_KEY_BYTES_MAX: Final = 1024
NEAR_VALUE_BYTES_MAX: Final = 1 << 20
NEAR_SESSIONS_MAX: Final = 4096
NEAR_SESSION_S: Final = 10.0
"""The hub forgets a near cache that does not call for so long."""
NEAR_SESSION_BYTES_MAX: Final = 64 << 20
NEAR_HUB_BYTES_MAX: Final = 256 << 20
"""The hub's memory for one near cache, and for all. Beyond it the hub confirms no copies."""
assert 2 * NEAR_WAIT_MS_MAX / 1000 < NEAR_STALE_S_MAX < NEAR_CALL_S < NEAR_SESSION_S
assert NEAR_KEY_BYTES_MAX + NEAR_VALUE_BYTES_MAX <= NEAR_BYTES_MAX

# --- clusters (the protocol's own times are in cluster/timing.py) ---------------------------------------
CLUSTER_NODES_MAX: Final = 128
CLUSTER_SETS_MAX: Final = 64
MOVES_MAX: Final = 256
"""Slot moves that run or wait in a cluster."""
FAILED_MOVES_KEPT: Final = 16
MOVE_ATTEMPTS_MAX: Final = 20
MOVE_RETRY_MS: Final = 50
"""The pause before a move's second attempt. It doubles with each attempt, up to MOVE_RETRY_MS_MAX."""
MOVE_RETRY_MS_MAX: Final = 3_000
MOVE_BLOCK_MS: Final = 350
"""A source serves its blocked slots again if it cannot send the cutover within this time."""
MOVE_BLOCK_MS_MAX: Final = 2_800
"""From a move's second such failure on the time doubles, up to this. Slow or busy hosts need it."""
MOVE_BLOCK_LAPS: Final = 3
"""The time is also at least so many times what the target has needed to catch up."""
MOVE_POLL_MS: Final = 10
"""The shortest pause between an agent's reads of etcd during a move."""
MOVE_SETTLE_S: Final = 5.0
"""Moves rest so long after etcd was silent or has lost data, so that nodes can write newer slots again."""
MOVE_LAG_BYTES_MAX: Final = 2 << 20
"""A move's target imports nothing while its standby lacks this much, or a quarter of a log's ring."""
MOVE_QUEUE_BYTES_MAX: Final = 64 << 20
"""Log records that a move's source keeps for a target that pauses. Then the ring may overtake the copy."""
MOVE_READ_AHEAD_MS: Final = 10
"""It reads them after such a pause, or when an eighth of the ring is unread."""
MOVE_CLOSE_MS: Final = 50
"""A target is close if it has caught up with its source within this time, or gets no faster."""
MOVE_SILENCE_S: Final = 60.0
"""Of the other relay, once a copy has begun. On a busy host, one large value can occupy it for that long."""
MOVE_OBSTACLE_S: Final = 30.0
"""A move fails if its target lacks replicas, or cannot write its disk or archive, for so long."""
MOVE_SAVE_POLL_MS: Final = 25
"""How often a move's target asks its nodes whether they have saved the copy."""
MOVE_KEEPER_CALL_S: Final = 5.0
MOVE_SNAPSHOT_FAILURES_MAX: Final = 1
"""More failed snapshots for a move are an obstacle. One may be due to a burst of writes."""
MOVE_TAIL_MS: Final = 3
"""How often a target that has caught up asks for more."""
MOVE_REPORT_MS: Final = 100
"""How often it repeats its report to the source."""
CLUSTER_ENDED_IDS_MAX: Final = 4
"""Former ids that a node's record names as ended."""
CLUSTER_EVENTS_MAX: Final = 32
"""The latest role changes that the cluster region keeps."""
CLUSTER_FAILOVER_SHOWN_S: Final = 60.0
"""An unplanned failover is a warning for so long."""
CLUSTER_TROUBLE_SHOWN_S: Final = 3_600.0
"""The same for lost writes, and for CLUSTER_FAILOVERS_FREQUENT unplanned failovers within this time."""
CLUSTER_FAILOVERS_FREQUENT: Final = 3
CLUSTER_DOCTOR_S: Final = 3.0
"""`doctor` waits so long for each name, port and call."""
CLUSTER_JOIN_S: Final = 3.0
"""A starting node waits for etcd without a limit, but only so long while etcd seems to be misconfigured."""
CLUSTER_JOIN_PAUSE_S_MAX: Final = 1.0
"""Between its attempts."""
CLUSTER_JOIN_LINE_S: Final = 30.0
"""It repeats the cause in its log so often."""
CLUSTER_PROBE_S: Final = 0.5
"""A starting node waits so long for an answer of the node that has its name."""
CLUSTER_OLDER_STATE_S: Final = 10.0
"""For so long an agent ignores a state of another set in etcd that is older than the one it knows."""
CLUSTER_COMMAND_POLL_S: Final = 0.05
"""How often `shmcache cluster` asks an agent while it waits for a role change."""
CLUSTER_LEASE_WAIT_S: Final = 30.0
"""It waits so long, plus `failover_after`, until a new primary takes writes."""
MOVE_COMMAND_POLL_S: Final = 0.2
"""How often a command that waits for slot moves reads etcd."""
MOVE_COMMAND_WAIT_S: Final = 30.0
"""It waits so long for etcd, and for the nodes to learn of a change."""
MOVE_BYTES_SOFT_MAX: Final = 4 << 30
"""Larger slot moves are split, by an estimate."""
MOVE_EVICTING_PARTS: Final = 4
"""One move takes at most this part of the memory of a target that evicts for it, by an estimate."""
MOVE_BLOCK_SLOTS_MIN: Final = 16
"""Planned moves take slots in aligned blocks of at least so many."""
SLOT_RANGES_SOFT_MAX: Final = 6_144
"""With more ranges in `slots`, planned moves divide no further block."""
SLOT_RANGES_MAX: Final = 8_192
"""Of `slots`, and of all queued moves together: about 100 KB each."""
CONVERSION_SHARD_BYTES: Final = 16 << 20
"""What a shard may grow by while its subkeys move into trees, which reuse the memory that they free."""
CONVERSION_LEAF_BYTES: Final = 72
"""And this much for each subkey that stays a leaf of its own: any large one, and all at an active-active peer."""
PROGRESS_LINE_S: Final = 5.0
"""Between two lines of progress in a log, or where stderr is not a terminal."""
PROGRESS_SAMPLE_S: Final = 1.0
"""Between two samples of an operation's speed. An estimate of the time left needs at least so long."""
PROGRESS_WINDOW_S: Final = 60.0
"""The estimate uses the speed in this time."""
PROGRESS_IDLE_S: Final = 10
"""An operation that has not advanced for so long is shown as stalled, without an estimate."""
PROGRESS_TIMEOUT_S: Final = 300
"""After so long without progress a start counts as stuck, and a command stops waiting for a snapshot."""
STOP_TIMEOUT_S: Final = READERS_STOP_S_MAX + 10
"""`shmcache stop` waits so long after each sign of progress: longer than the supervisor waits for the keeper."""
LOCAL_CLUSTER_SETS_MAX: Final = 10
"""Of `scripts/cluster`, which prints one URL with all nodes."""
assert 3 * LOCAL_CLUSTER_SETS_MAX <= CLIENT_NODES_MAX
RECOVERY_EPOCHS: Final = 1_000
RECOVERY_VERSIONS: Final = 1_000_000_000
"""`cluster recover` skips so many, so that its state is newer than one that only stopped nodes know."""
KUBERNETES_NAME_CHARS_MAX: Final = 47
"""Of a cluster. A StatefulSet's name has at most 52 characters, and the longest ends in `-etcd`."""
KUBERNETES_FILE_BYTES_MAX: Final = 96 << 10
"""Of each file in a Secret, which holds 1 MB, and of the values file."""
KUBERNETES_VALUES_MAX: Final = 10_000
KUBERNETES_VALUES_DEPTH_MAX: Final = 16
"""Of a values file, after its aliases are expanded."""
KUBERNETES_CALL_S: Final = 3.0
"""Of each request that a pod's helper sends to etcd, the API server or its node."""
KUBERNETES_RETRY_S: Final = 0.5
KUBERNETES_ROLE_POLL_S: Final = 0.25
KUBERNETES_RELABEL_S: Final = 10.0
"""The primary writes its label again at this interval."""
FAILOVER_AFTER_MS: Final = 1_500
FAILOVER_AFTER_MS_MIN: Final = 500
FAILOVER_AFTER_MS_MAX: Final = 60_000
STANDBY_LAG_BYTES_MAX: Final = 8 << 20
"""A replica that is further behind, and by more than STANDBY_LAG_MS_MAX, is not ready."""
STANDBY_LAG_MS_MAX: Final = 1_000
"""A standby that stays further behind is replaced."""
ETCD_URLS_MAX: Final = 9
ETCD_POLL_MS: Final = 1_000
"""How often an agent reads the cluster's keys."""
ETCD_FULL_READ_S: Final = 60.0
"""With several sets, it reads all keys only so often, and otherwise its own and the changed ones."""
ETCD_RETRY_MS: Final = 100
ETCD_RETRY_NODES: Final = 16
"""In a larger cluster, nodes that need nothing of etcd retry less often, or they would keep it overloaded."""
ETCD_PUT_RETRY_MS: Final = 300
ETCD_TIMEOUT_S: Final = 0.3
"""For each address of etcd; ETCD_TIMEOUT_S_MAX after ETCD_QUICK_FAILURES requests have failed."""
ETCD_TIMEOUT_S_MAX: Final = 2.0
ETCD_QUICK_FAILURES: Final = 8
ETCD_LOGIN_S: Final = 2.0
"""etcd checks a password with bcrypt."""
ETCD_SILENCE_S: Final = 5.0
"""After so long without an answer, an agent reports etcd as lost."""
ETCD_PROBE_S: Final = 5.0
"""How often a primary or standby checks that etcd would accept a write."""
ETCD_REPLY_BYTES_MAX: Final = 4 << 20
ETCD_SWAP_KEYS_MAX: Final = 128
"""etcd's default `--max-txn-ops`."""
DISK_STALL_S: Final = 5.0
"""A node under `--aof always` counts as unable to write if its disk has not synced a write for so long."""
OOM_POLL_S: Final = 1.0
OOM_REPORTED_S: Final = 10.0
"""`cluster status` warns for so long after a node has refused a write with OOM."""
AGENT_TICK_MS: Final = 50
AGENT_HEALTHY_TICK_MS: Final = 125
AGENT_STALL_S: Final = 2.0
"""Observers distrust the roles in the cluster region if the agent has not run for so long."""
AGENT_CALL_BYTES_MAX: Final = 1 << 19
AGENT_RECONNECT_S: Final = 1.0
"""An agent that has not answered for so long is resolved and connected again."""
AGENT_RELAY_POLL_MS: Final = 250
AGENT_RELAY_BUSY_MS: Final = 5
"""How often the agent asks its relay for a report: normally, and during a role change."""
AGENT_RELAY_MOVE_MS: Final = 20
"""The same during a slot move, and for AGENT_RELAY_MOVE_S after the slots have changed."""
AGENT_RELAY_MOVE_S: Final = 2.0
AGENT_ADDRESSES_S: Final = 0.25
"""How often the agent copies the known addresses of host names to the cluster region."""
AGENT_FILE_RETRY_S: Final = 1.0
AGENT_RELAY_SILENCE_S: Final = 1.0
AGENT_RELAY_STUCK_S: Final = 5.0
"""After so long without an answer, the agent has its relay replaced."""
AGENT_RELAY_BUSY_S_MAX: Final = 60.0
"""The same for a relay whose thread is running."""
AGENT_READY_S_MAX: Final = 5.0
"""A node that has no role after so long reports ready without one."""
AGENT_SIGN_OFF_S: Final = 1.0
AGENT_STOP_S_MAX: Final = SWITCHOVER_S_MAX + 2 * AGENT_SIGN_OFF_S + 1
