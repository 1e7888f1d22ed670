"""Limits and times of this package. `_generated.wire_limits` has those that other processes
check."""

UNARY_TIMEOUT_S = 10.0
"""Timeout of a short call to workerd."""
STREAM_TIMEOUT_S = 60.0
"""Timeout of a transfer, in addition to the time for its bytes."""
STREAM_BYTES_PER_S_MIN = 16 * 1024
"""Slowest transfer that doesn't time out. Pings and workerd notice a dead replica much earlier."""
PING_INTERVAL_S = 10.0
"""Time without data during a call after which a replica gets a ping."""
PING_TIMEOUT_S = 50.0
"""How long to wait for the answer. On a slow link, a ping waits behind the data of a transfer."""
NEXT_SHARDS_WAIT_MS = 10_000
"""How long a request for steps waits for one. workerd may answer earlier."""
RETRY_FIRST_S = 0.05
"""Pause before the first retry. It doubles with each further one."""
RETRY_MAX_S = 2.0
"""Longest pause between retries."""
CORRUPT_ATTEMPTS_MAX = 5
"""Number of corrupt transfers in a row after which the transfer fails."""
SHOULD_STOP_CACHE_S = 0.5
"""How long `should_stop` returns its last answer without asking workerd."""

CALL_TIMEOUT_S = 15.0
"""Timeout of a call to the control plane with its retries."""
ATTEMPT_TIMEOUT_S = 3.0
"""Timeout of one attempt of a call at one replica."""
ENDPOINTS_MAX = 32
"""Most replicas that a client remembers."""
ACCESS_FILE_BYTES_MAX = 2 << 20
"""Bytes of an access file or a token file."""
TOKEN_BYTES_MAX = 14_000
"""Bytes of a token. A JWT with many groups is long."""
RETRY_AFTER_MAX_S = 60.0
"""Longest pause that a replica can ask for."""
PROBE_INTERVAL_S = 2.0
"""Pause before each round of probes. So a short script never probes."""
PROBE_TIMEOUT_S = 1.0
"""Timeout of each call of a probe. A slower replica gets no share of the reads."""
BATCHES_RUNNING_MAX = 2
"""Messages in flight, counted separately for puts and for gets. Further calls wait and share a
batch."""
BATCHED_REQUESTS_MAX = 512
"""Calls in one batch. They and their answers fit into a message."""
KEY_WATCH_S = 5.0
"""How long one watch of a key lasts. After it, the key is read again, maybe from another
replica."""

PROBLEM_CHARACTERS_MAX = 2048
"""Length of what a trainer reports about its script."""
SKETCHED_VALUES = 4096
"""About so many values of each tensor measure how far a replay is from the accepted step."""
REMEMBERED_PASSES = 100
"""A script that loads its own snapshot of one of so many last epochs is noticed."""
EMPTY_LOOPS_MAX = 1000
"""Loops that the main shard may begin after the end of its job."""
SAMPLED_ROWS = 8
"""Rows of a data set that the trainers compare."""
CARRIED_MODELS_MAX = 4
"""Models that a loop's state holds for syncs that the cluster can no longer replay."""
NEGLIGIBLE_WEIGHT = 1e-30
"""The weight of a step without a gradient. It doesn't count beside another one. A round in which
all weights are 0 fails."""

REJECTED_STEPS_KEPT = 16_384
"""Rejected steps that a trainer remembers."""
ONE_CHUNK_BYTES_MAX = 64 << 10
"""Size of a gradient that is cheaper to send in one message than in shared memory."""
TENSOR_HEADERS_KEPT = 8
"""Headers of models and gradients that a process remembers. They are the same in each round."""
CACHED_ELEMENTS = 1 << 16
"""Elements of a tensor that are processed at once, so that temporary arrays fit into the
processor's cache."""
FROZEN_SAMPLES = 64
"""About so many values of each frozen tensor are compared in each step."""
FROZEN_COPY_BYTES_MAX = 64 << 20
"""Bytes of a frozen tensor that are copied from a GPU at once."""
STAGING_BYTES = 64 << 20
"""Pinned memory for copies between a GPU and the host. A multiple of 64."""
ROWS_MAX = 1 << 62
"""Rows of an epoch."""
STATE_COPY_WAIT_S = 2.0
"""How long a trainer waits for a state that another one is still copying. Then it replays."""
COMMIT_POLL_S = 0.1
"""How often a trainer that must stop asks whether the round of its last gradient is committed."""
PROGRESS_AFTER_S = 3.0
"""A shorter transfer shows no progress."""
PROGRESS_LINE_EVERY_S = 30.0
"""Time between two lines about a transfer, if they go into a log."""

SELFTEST_RECORDS_BYTES_MAX = 128 << 20
"""The first run of the self-test ends when its records have this size."""
SELFTEST_FOLDER_BYTES_MAX = 1 << 30
"""Bytes of the folder that the self-test copies for each run."""
SELFTEST_FOLDER_FILES_MAX = 20_000
"""Files and folders in it."""

CLIENT_TIMEOUT_S = 30.0
"""How long a `Client` retries a call. It is the default of gridctl."""
JOB_POLL_S = 0.1
"""Time between two reads of a job that a client waits for."""
WAITING_REASON_EVERY_S = 4.0
"""Time without progress after which a progress bar shows what the job waits for."""
RESULT_TIMEOUT_S = 15.0
"""How long the trainers of a completed job may take to report its result."""

PROJECT_FILE_BYTES_MAX = 1 << 20
"""A client sends a `uv.lock` up to this size with a job file, so that a replica can check it."""
LOG_READERS_MAX = 32
"""Logs of a job that a client reads at once. A replica limits the number of its watches."""
LOG_LINES_BUFFERED = 10_000
"""Lines that these readers have received, and the caller hasn't."""
LOG_STREAM_S = 60.0
"""The stream of a log is opened again after this time."""
EXECUTOR_NAME_MAX = 40
"""Characters of the name of an executor. Names of jobs and artifacts contain it."""
RUNNERS_MAX = 256
"""Runners of one pool. They all write one key."""
BATCH_CALLS_MAX = 2_048
"""Calls in one key."""
BATCH_BYTES_MAX = 1 << 20
"""A key with calls or outcomes gets no further one when it has this size."""
BLOB_BYTES_MIN = 64 << 10
"""A pickle or an array of this size is stored as an artifact."""
BLOB_CACHE_BYTES_MAX = 4 << 30
"""Bytes of arguments that a runner keeps for later calls."""
ARGUMENT_UNUSED_S = 5.0
"""A large argument is deleted this long after its last call, which is often followed by another."""
UNSTORED_BYTES_MAX = 64 << 20
"""Bytes of calls that a pool hasn't stored yet. Above them, `submit` waits."""
CLAIM_MIN_S = 0.1
"""A runner starts the calls of a claim for this long. Then it stores the outcomes, and returns the
rest."""
CLAIM_MAX_S = 1.0
"""Claims grow up to this time if their writes are slow, or if many runners compete."""
CLAIM_OVERHEAD = 0.1
"""Share of its time that a runner may spend on these writes."""
RUNNER_YIELD_S = 2.0
"""A runner without calls ends after this time if another job waits for its node."""
RUNNER_IDLE_S = 300.0
"""A runner without calls ends after this time in any case."""
WAITING_NOTICE_S = 5.0
"""The user learns why calls wait if no runner has had a node for this time."""
OUTPUT_CHARACTERS_MAX = 256 << 10
"""Of what calls print, a runner holds so much for the caller. Its log has the rest."""
ENDED_EXECUTORS_KEPT = 16
"""So many executors without a name stay in the list of jobs after their end, for each group."""
RUNNER_CHECK_S = 0.5
"""Time between two checks of the runners of a pool."""
CRASHES_MAX = 3
"""A call fails when its process has ended so many times."""
UNFIT_NODES_MAX = 8
"""A pool starts no further runners when they have failed on so many nodes."""
STATE_DOWNLOADS_MAX = 3
"""A newer state may replace the one that a trainer downloads."""
GRACE_S_MIN = 0.5
GRACE_SHARE = 0.1
"""A slow trainer of an elastic job finishes its step if the rest takes at most this share of the
time so far, or at most `GRACE_S_MIN`."""
COUNTERS_BYTES_MAX = 700
"""The part of a sync's message for the numbers that a slow trainer needs to skip ahead."""
SOURCE_STEPS_MAX = 200_000
"""Statements and calls that the check of a script follows in one file."""
DATA_SET_FILES_MIN = 1_000
"""A folder with more files before a script's first loop is a data set, and in no state."""
HEARTBEAT_S = 3.0
"""Time between two signs of life from the script of an executor."""
CALLER_SILENT_S = 20.0
"""Runners take their script for dead after so long without one."""
