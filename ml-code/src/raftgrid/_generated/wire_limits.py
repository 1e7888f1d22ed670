"""Generated from crates/pure/proto/src/limits.rs by generate.sh."""

MESSAGE_BYTES_MAX = 4 << 20
"""Largest gRPC message, in bytes. Clients and servers refuse larger ones."""

MEASUREMENTS_MAX = 64
"""Running attempts of a node that report what they use."""

USAGE_DAYS_MAX = 400
"""Days for which the usage of groups is kept."""

CHUNK_BYTES_MAX = 1 << 20
"""Most bytes of data in one chunk of a stream."""

CHUNK_BYTES = 256 << 10
"""Bytes of data in a chunk that raftgrid sends. At 20 kB/s it takes 13 s, and a replica waits for
30 s."""

COMMAND_BYTES_MAX = 256 << 10
"""Largest proposal, in bytes: an encoded `CommandBatch`. Replicas refuse larger ones."""

SESSION_CALLS_MAX = 4_096
"""Most calls in one batch of a session. Replicas refuse larger batches."""

SESSION_VALUE_BYTES_MAX = 4 << 10
"""Largest value that a get in a session returns, in bytes. It bounds the answer to a batch."""

PAGE_ROWS_MAX = 1_000
"""Most rows in one page of a list."""

ID_BYTES_MAX = 128
"""Longest id of a task or node, and longest name of an artifact, in bytes."""

JOB_NAME_BYTES_MAX = 64
"""Longest name of a job or queue, in bytes. The ids of a job's tasks begin with its name."""

LEASE_TTL_DEFAULT_MS = 15_000
"""TTL of a lease until the leader announces one, in milliseconds."""

HEARTBEAT_DEFAULT_MS = 250
"""Heartbeat interval until the leader announces one, in milliseconds."""

HEARTBEAT_MAX_MS = 60_000
"""Longest heartbeat interval, in milliseconds. Idle workers of a large fleet reach it."""

HEARTBEATS_PER_POLL = 10
"""A worker's poll waits for so many heartbeat intervals."""

TASK_DATA_BYTES_MAX = 128 << 10
"""Largest `task_data`, in bytes of JSON."""

RESULT_BYTES_MAX = 128 << 10
"""Largest result of a task, in bytes of JSON. Larger results belong into artifacts."""

REASON_BYTES_MAX = 1_024
"""Longest reason of a failure, in bytes. The state machine cuts longer ones."""

REQUIREMENTS_BYTES_MAX = 16 << 10
"""Largest list of Python requirements of a task, in bytes."""

PRIORITY_MAX = 100
"""Highest priority of a task. The lowest one is 0."""

CPU_MILLI_MAX = 1_000_000_000
"""Most processor time of a node or task, in thousandths of a core."""

SLOTS_MAX = 4_096
"""Most slots of a node or task."""

GPUS_MAX = 1_024
"""Most GPUs of a node or task."""

MATMUL_N_MAX = 8_192
"""Largest n of an n × n matrix product in one task. Its three matrices have 512 MiB each."""

METRICS_BYTES_MAX = 16 << 10
"""Largest metrics of a gradient or of a round, in bytes of JSON. Enough for `METRICS_MAX` names of
40 bytes."""

METRICS_MAX = 256
"""Most metrics that are averaged in a round."""

PLATFORM_FINGERPRINT_BYTES_MAX = 4 << 10
"""Largest platform fingerprint, in bytes."""

TENSOR_BYTES_MAX = 256 << 30
"""Most bytes of tensors in a model or gradient: 68 billion parameters in float32."""

TENSOR_HEADER_BYTES_MAX = 16 << 20
"""Largest header of a tensor file, in bytes. Enough for `TENSORS_MAX` names of 100 bytes."""

MODEL_BYTES_MAX = 8 + TENSOR_HEADER_BYTES_MAX + TENSOR_BYTES_MAX
"""Largest file of a model or gradient, in bytes: its length field, header and tensors."""

SCALE_BLOCK_ELEMENTS = 256
"""Elements of a quantized tensor that share a scale."""

REPLAYED_ROUNDS_MAX = 16
"""A trainer replays at most this many rounds to restore the state of a shard."""

MOVED_STEP_MS_MIN = 1_000
"""A shard can leave the queue of its trainer if its steps take this many milliseconds or more.
A trainer asks for its queue again after a fraction of this time."""

SMALL_STATE_BYTES_MAX = 1 << 20
"""A gradient waits for the upload of a shard's state of up to this size, in bytes."""

STATE_CHUNK_PAUSE_MS = 5_000
"""How long each chunk of a larger state waits during a sync, in milliseconds. A replica ends an
upload that is silent for 30 s."""

SYNC_MESSAGE_BYTES_MAX = 1024
"""Bytes that a pinned shard sends to the others with each gradient."""

ROUNDS_MAX = 1_000_000_000
"""The most rounds of a job. A job with this many has no limit, and ends with its script."""

SKIPPED_IN_A_ROW_MAX = 20
"""A job pauses if so many rounds in a row have a gradient that isn't finite."""

SKETCH_BYTES_MAX = 256
"""Bytes of the sketch of a gradient."""

SLICE_MESSAGE_BYTES_MAX = 64 << 20
"""Largest gRPC message at the slice port of a worker, in bytes."""

SLICE_PORT_BYTES_MAX = 2 << 10
"""Largest encoded `SlicePort`, in bytes."""

PROCESSES_MAX = 64
"""Most processes of one trainer."""

TENSORS_MAX = 65_536
"""Most tensors in a model or gradient."""

TENSOR_NAME_BYTES_MAX = 1_024
"""Longest name of a tensor, in bytes of UTF-8."""

BUNDLE_ENTRIES_MAX = 100_000
"""Most files and folders in a bundle."""

BUNDLE_DEPTH_MAX = 64
"""Most parts of a path in a bundle, including the file."""

BUNDLE_UNPACKED_BYTES_MAX = 1 << 30
"""Most bytes that a worker unpacks from a bundle."""

ARTIFACT_BYTES_MAX = 1 << 40
"""Largest artifact, in bytes."""

KV_KEY_BYTES_MAX = 4 << 10
"""Longest replicated key, in bytes."""

KV_VALUE_BYTES_MAX = 3 << 20
"""Largest value of a replicated key, in bytes. It must fit into a message."""

ETCD_VALUES_BYTES_MAX = 1_536 << 10
"""Bytes of all values in a request of the etcd API. This is etcd's default."""

KV_INLINE_BYTES_MAX = 128 << 10
"""Largest value that is stored in the log, in bytes. Larger ones are stored as artifacts."""

LOG_WRITE_BYTES_MAX = 64 << 10
"""Most inline bytes in one write to the log of an attempt."""

LOG_INLINE_BYTES_MAX = 512 << 10
"""Most inline bytes after the last artifact of a log."""

LOG_PIECE_BYTES_MAX = 8 << 20
"""Largest artifact in a log."""

LOG_HEAD_BYTES = 2 << 30
"""Bytes that are kept of the beginning of an attempt's log."""

LOG_TAIL_BYTES = 8 << 20
"""Bytes that are kept of the end of a longer log."""

SECRET_BYTES_MAX = 64 << 10
"""Largest value of a secret, in bytes."""

PIN_BYTES_MAX = 32 << 10
"""Largest value of a pin, in bytes. That is a list of about 1,000 packages."""

STORING_MS_MAX = 30 * 60 * 1_000
"""How long a task that was stopped may take to store its outputs, in milliseconds."""

TREE_CHUNK_BYTES_MAX = 16 << 20
"""Largest chunk of a tree, in bytes."""

TREE_BYTES_MAX = 8 << 40
"""Bytes of all files in a tree."""

PAGE_REFERENCES_MAX = 2_048
"""Chunks that one page of a tree keeps."""

SNAPSHOT_CHUNKS_MAX = 16_384
"""Chunks in one snapshot from before format 5."""

SENT_JOB_FILE_BYTES_MAX = 1 << 20
"""Bytes of a job file that a client sends, together with its settings."""

EXECUTOR_LABEL = "raftgrid.executor"
"""The label of a Python executor's runners. Its value is the executor's name."""

EXECUTOR_POOLS_MAX = 256
"""Sets of options and versions of the folder that one executor can have."""

EXECUTOR_EXCEPTIONS_MAX = 8
"""Types of exceptions that are counted for an executor."""

DAG_TASKS_MAX = 1_024
"""Tasks of a dag. One command creates all of them."""

FILE_OWNERS_PER_CALL_MAX = 256
"""Jobs and tasks about which a worker asks in one call of FindOwners."""

SILENCE_MS_MIN = 1_000
"""A machine that is silent for less time never counts as lost, in milliseconds."""

NEIGHBORS_MAX = 16
"""Neighbors that one worker probes."""

HANG_IDLE_MS = 30_000
"""An idle gang is reported after this time, in milliseconds."""

HANG_STUCK_MS = 600_000
"""A gang that only spins is reported after at least this time, in milliseconds."""

RANK_STACK_BYTES_MAX = 2_048
"""Bytes of the frames of one rank."""

RANK_STACKS_MAX = 8
"""Different stacks that one member reports."""

HANG_STACKS_BYTES_MAX = 16_384
"""Bytes of the stacks of a whole gang."""
