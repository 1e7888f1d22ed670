from raftgrid._generated import kv_pb2 as _kv_pb2
from raftgrid._generated import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReportOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPORT_ACCEPTED: _ClassVar[ReportOutcome]
    REPORT_DUPLICATE: _ClassVar[ReportOutcome]
REPORT_ACCEPTED: ReportOutcome
REPORT_DUPLICATE: ReportOutcome

class SubmitTaskRequest(_message.Message):
    __slots__ = ("task_type", "task_data", "request_id", "task_id", "spec", "fail_fast")
    TASK_TYPE_FIELD_NUMBER: _ClassVar[int]
    TASK_DATA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    FAIL_FAST_FIELD_NUMBER: _ClassVar[int]
    task_type: str
    task_data: bytes
    request_id: str
    task_id: str
    spec: _types_pb2.TaskSpec
    fail_fast: bool
    def __init__(self, task_type: _Optional[str] = ..., task_data: _Optional[bytes] = ..., request_id: _Optional[str] = ..., task_id: _Optional[str] = ..., spec: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., fail_fast: bool = ...) -> None: ...

class SubmitTaskResponse(_message.Message):
    __slots__ = ("task_id", "success", "error_message", "position", "existing")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    ERROR_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    success: bool
    error_message: str
    position: int
    existing: bool
    def __init__(self, task_id: _Optional[str] = ..., success: bool = ..., error_message: _Optional[str] = ..., position: _Optional[int] = ..., existing: bool = ...) -> None: ...

class GetTaskRequest(_message.Message):
    __slots__ = ("task_id", "consistency")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    consistency: _types_pb2.Consistency
    def __init__(self, task_id: _Optional[str] = ..., consistency: _Optional[_Union[_types_pb2.Consistency, str]] = ...) -> None: ...

class GetTaskResponse(_message.Message):
    __slots__ = ("task", "found", "read_position", "age_ms", "checkpoints")
    TASK_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    READ_POSITION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    found: bool
    read_position: int
    age_ms: int
    checkpoints: _types_pb2.CheckpointStatus
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ..., found: bool = ..., read_position: _Optional[int] = ..., age_ms: _Optional[int] = ..., checkpoints: _Optional[_Union[_types_pb2.CheckpointStatus, _Mapping]] = ...) -> None: ...

class ListTasksRequest(_message.Message):
    __slots__ = ("status_filter", "limit", "page_token", "consistency", "job_id", "queue", "newest_first")
    STATUS_FILTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    status_filter: _types_pb2.TaskStatus
    limit: int
    page_token: bytes
    consistency: _types_pb2.Consistency
    job_id: str
    queue: str
    newest_first: bool
    def __init__(self, status_filter: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., limit: _Optional[int] = ..., page_token: _Optional[bytes] = ..., consistency: _Optional[_Union[_types_pb2.Consistency, str]] = ..., job_id: _Optional[str] = ..., queue: _Optional[str] = ..., newest_first: bool = ...) -> None: ...

class ListTasksResponse(_message.Message):
    __slots__ = ("tasks", "next_page_token", "read_position", "age_ms")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_POSITION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.Task]
    next_page_token: bytes
    read_position: int
    age_ms: int
    def __init__(self, tasks: _Optional[_Iterable[_Union[_types_pb2.Task, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., read_position: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class CancelTaskRequest(_message.Message):
    __slots__ = ("task_id", "request_id")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class CancelTaskResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class RetryTaskRequest(_message.Message):
    __slots__ = ("task_id", "request_id")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RetryTaskResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class SuspendTaskRequest(_message.Message):
    __slots__ = ("task_id", "request_id")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class SuspendTaskResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class ResumeTaskRequest(_message.Message):
    __slots__ = ("task_id", "request_id")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class ResumeTaskResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class RequeueTaskRequest(_message.Message):
    __slots__ = ("task_id", "request_id")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RequeueTaskResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class SetTaskPriorityRequest(_message.Message):
    __slots__ = ("task_id", "request_id", "priority")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    request_id: str
    priority: int
    def __init__(self, task_id: _Optional[str] = ..., request_id: _Optional[str] = ..., priority: _Optional[int] = ...) -> None: ...

class SetTaskPriorityResponse(_message.Message):
    __slots__ = ("task",)
    TASK_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ...) -> None: ...

class SessionBatch(_message.Message):
    __slots__ = ("batch_id", "calls")
    BATCH_ID_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    batch_id: int
    calls: _containers.RepeatedCompositeFieldContainer[SessionCall]
    def __init__(self, batch_id: _Optional[int] = ..., calls: _Optional[_Iterable[_Union[SessionCall, _Mapping]]] = ...) -> None: ...

class SessionCall(_message.Message):
    __slots__ = ("submit", "put", "get")
    SUBMIT_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    submit: SubmitTaskRequest
    put: _kv_pb2.AddRequest
    get: _kv_pb2.GetRequest
    def __init__(self, submit: _Optional[_Union[SubmitTaskRequest, _Mapping]] = ..., put: _Optional[_Union[_kv_pb2.AddRequest, _Mapping]] = ..., get: _Optional[_Union[_kv_pb2.GetRequest, _Mapping]] = ...) -> None: ...

class SessionAnswers(_message.Message):
    __slots__ = ("batch_id", "answers")
    BATCH_ID_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    batch_id: int
    answers: _containers.RepeatedCompositeFieldContainer[SessionAnswer]
    def __init__(self, batch_id: _Optional[int] = ..., answers: _Optional[_Iterable[_Union[SessionAnswer, _Mapping]]] = ...) -> None: ...

class SessionAnswer(_message.Message):
    __slots__ = ("status", "message", "reason", "leader", "retry_after_ms", "submit", "put", "get")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    SUBMIT_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    status: int
    message: str
    reason: _types_pb2.FailureReason
    leader: str
    retry_after_ms: int
    submit: SubmitTaskResponse
    put: _kv_pb2.AddResponse
    get: _kv_pb2.GetResponse
    def __init__(self, status: _Optional[int] = ..., message: _Optional[str] = ..., reason: _Optional[_Union[_types_pb2.FailureReason, str]] = ..., leader: _Optional[str] = ..., retry_after_ms: _Optional[int] = ..., submit: _Optional[_Union[SubmitTaskResponse, _Mapping]] = ..., put: _Optional[_Union[_kv_pb2.AddResponse, _Mapping]] = ..., get: _Optional[_Union[_kv_pb2.GetResponse, _Mapping]] = ...) -> None: ...

class WatchTaskRequest(_message.Message):
    __slots__ = ("task_id", "from_position")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_POSITION_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    from_position: int
    def __init__(self, task_id: _Optional[str] = ..., from_position: _Optional[int] = ...) -> None: ...

class WatchTaskResponse(_message.Message):
    __slots__ = ("task", "position")
    TASK_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    position: int
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ..., position: _Optional[int] = ...) -> None: ...

class ExplainTaskRequest(_message.Message):
    __slots__ = ("task_id",)
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    def __init__(self, task_id: _Optional[str] = ...) -> None: ...

class ExplainTaskResponse(_message.Message):
    __slots__ = ("task_id", "summary", "reasons", "queue", "position", "gang_members", "gang_fit", "never", "timeline", "round_problem", "measurement", "is_node_wanted")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    GANG_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    GANG_FIT_FIELD_NUMBER: _ClassVar[int]
    NEVER_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    ROUND_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    MEASUREMENT_FIELD_NUMBER: _ClassVar[int]
    IS_NODE_WANTED_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    summary: str
    reasons: _containers.RepeatedScalarFieldContainer[str]
    queue: str
    position: int
    gang_members: int
    gang_fit: int
    never: bool
    timeline: _containers.RepeatedCompositeFieldContainer[TimelineEvent]
    round_problem: str
    measurement: _types_pb2.Measurement
    is_node_wanted: bool
    def __init__(self, task_id: _Optional[str] = ..., summary: _Optional[str] = ..., reasons: _Optional[_Iterable[str]] = ..., queue: _Optional[str] = ..., position: _Optional[int] = ..., gang_members: _Optional[int] = ..., gang_fit: _Optional[int] = ..., never: bool = ..., timeline: _Optional[_Iterable[_Union[TimelineEvent, _Mapping]]] = ..., round_problem: _Optional[str] = ..., measurement: _Optional[_Union[_types_pb2.Measurement, _Mapping]] = ..., is_node_wanted: bool = ...) -> None: ...

class TimelineEvent(_message.Message):
    __slots__ = ("at_ms", "what", "attempt", "node_id", "detail")
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    WHAT_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    at_ms: int
    what: str
    attempt: int
    node_id: str
    detail: str
    def __init__(self, at_ms: _Optional[int] = ..., what: _Optional[str] = ..., attempt: _Optional[int] = ..., node_id: _Optional[str] = ..., detail: _Optional[str] = ...) -> None: ...

class StreamLogsRequest(_message.Message):
    __slots__ = ("task_id", "offset", "follow", "attempt", "later_attempts", "tail")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    LATER_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    offset: int
    follow: bool
    attempt: int
    later_attempts: bool
    tail: LogTail
    def __init__(self, task_id: _Optional[str] = ..., offset: _Optional[int] = ..., follow: bool = ..., attempt: _Optional[int] = ..., later_attempts: bool = ..., tail: _Optional[_Union[LogTail, _Mapping]] = ...) -> None: ...

class LogTail(_message.Message):
    __slots__ = ("lines", "bytes_max")
    LINES_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    lines: int
    bytes_max: int
    def __init__(self, lines: _Optional[int] = ..., bytes_max: _Optional[int] = ...) -> None: ...

class LogChunk(_message.Message):
    __slots__ = ("offset", "data", "truncated", "lease_epoch", "attempt")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    offset: int
    data: bytes
    truncated: bool
    lease_epoch: int
    attempt: int
    def __init__(self, offset: _Optional[int] = ..., data: _Optional[bytes] = ..., truncated: bool = ..., lease_epoch: _Optional[int] = ..., attempt: _Optional[int] = ...) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("node_id", "cpu_usage", "memory_usage", "active_tasks", "boot_nonce", "incarnation", "held", "node", "problem", "generation", "measurements", "probe_port", "silent_nodes", "activities", "gpu_problems", "returning")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CPU_USAGE_FIELD_NUMBER: _ClassVar[int]
    MEMORY_USAGE_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_TASKS_FIELD_NUMBER: _ClassVar[int]
    BOOT_NONCE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    MEASUREMENTS_FIELD_NUMBER: _ClassVar[int]
    PROBE_PORT_FIELD_NUMBER: _ClassVar[int]
    SILENT_NODES_FIELD_NUMBER: _ClassVar[int]
    ACTIVITIES_FIELD_NUMBER: _ClassVar[int]
    GPU_PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    RETURNING_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    cpu_usage: float
    memory_usage: float
    active_tasks: int
    boot_nonce: int
    incarnation: int
    held: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    node: _types_pb2.Node
    problem: str
    generation: int
    measurements: _containers.RepeatedCompositeFieldContainer[_types_pb2.Measurement]
    probe_port: int
    silent_nodes: _containers.RepeatedScalarFieldContainer[str]
    activities: _containers.RepeatedCompositeFieldContainer[Activity]
    gpu_problems: _containers.RepeatedCompositeFieldContainer[_types_pb2.GpuProblem]
    returning: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    def __init__(self, node_id: _Optional[str] = ..., cpu_usage: _Optional[float] = ..., memory_usage: _Optional[float] = ..., active_tasks: _Optional[int] = ..., boot_nonce: _Optional[int] = ..., incarnation: _Optional[int] = ..., held: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., node: _Optional[_Union[_types_pb2.Node, _Mapping]] = ..., problem: _Optional[str] = ..., generation: _Optional[int] = ..., measurements: _Optional[_Iterable[_Union[_types_pb2.Measurement, _Mapping]]] = ..., probe_port: _Optional[int] = ..., silent_nodes: _Optional[_Iterable[str]] = ..., activities: _Optional[_Iterable[_Union[Activity, _Mapping]]] = ..., gpu_problems: _Optional[_Iterable[_Union[_types_pb2.GpuProblem, _Mapping]]] = ..., returning: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ...) -> None: ...

class Neighbor(_message.Message):
    __slots__ = ("node_id", "host", "probe_port")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    PROBE_PORT_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    host: str
    probe_port: int
    def __init__(self, node_id: _Optional[str] = ..., host: _Optional[str] = ..., probe_port: _Optional[int] = ...) -> None: ...

class Activity(_message.Message):
    __slots__ = ("task_id", "epoch", "idle_ms", "stuck_ms", "longest_idle_ms", "longest_pause_ms", "has_rhythm", "has_checkpoint", "stacks", "has_ended", "recorded_ranks")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    STUCK_MS_FIELD_NUMBER: _ClassVar[int]
    LONGEST_IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    LONGEST_PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_RHYTHM_FIELD_NUMBER: _ClassVar[int]
    HAS_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    STACKS_FIELD_NUMBER: _ClassVar[int]
    HAS_ENDED_FIELD_NUMBER: _ClassVar[int]
    RECORDED_RANKS_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    epoch: int
    idle_ms: int
    stuck_ms: int
    longest_idle_ms: int
    longest_pause_ms: int
    has_rhythm: bool
    has_checkpoint: bool
    stacks: _containers.RepeatedCompositeFieldContainer[RankStack]
    has_ended: bool
    recorded_ranks: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, task_id: _Optional[str] = ..., epoch: _Optional[int] = ..., idle_ms: _Optional[int] = ..., stuck_ms: _Optional[int] = ..., longest_idle_ms: _Optional[int] = ..., longest_pause_ms: _Optional[int] = ..., has_rhythm: bool = ..., has_checkpoint: bool = ..., stacks: _Optional[_Iterable[_Union[RankStack, _Mapping]]] = ..., has_ended: bool = ..., recorded_ranks: _Optional[_Iterable[int]] = ...) -> None: ...

class RankStack(_message.Message):
    __slots__ = ("ranks", "steps", "frames", "is_busy")
    RANKS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    FRAMES_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    ranks: _containers.RepeatedScalarFieldContainer[int]
    steps: int
    frames: str
    is_busy: bool
    def __init__(self, ranks: _Optional[_Iterable[int]] = ..., steps: _Optional[int] = ..., frames: _Optional[str] = ..., is_busy: bool = ...) -> None: ...

class HeartbeatResponse(_message.Message):
    __slots__ = ("acknowledged", "leader_address", "incarnation", "next_heartbeat_ms", "revoked", "endpoints", "not_renewed", "lease_ttl_ms", "stopping", "leader_time_ms", "is_awaited", "neighbors", "aborting", "silent_replicas", "leader_check_ms", "standby_for")
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    NEXT_HEARTBEAT_MS_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    NOT_RENEWED_FIELD_NUMBER: _ClassVar[int]
    LEASE_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    STOPPING_FIELD_NUMBER: _ClassVar[int]
    LEADER_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    IS_AWAITED_FIELD_NUMBER: _ClassVar[int]
    NEIGHBORS_FIELD_NUMBER: _ClassVar[int]
    ABORTING_FIELD_NUMBER: _ClassVar[int]
    SILENT_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    LEADER_CHECK_MS_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FOR_FIELD_NUMBER: _ClassVar[int]
    acknowledged: bool
    leader_address: str
    incarnation: int
    next_heartbeat_ms: int
    revoked: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    endpoints: _containers.RepeatedScalarFieldContainer[str]
    not_renewed: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    lease_ttl_ms: int
    stopping: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    leader_time_ms: int
    is_awaited: bool
    neighbors: _containers.RepeatedCompositeFieldContainer[Neighbor]
    aborting: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    silent_replicas: _containers.RepeatedScalarFieldContainer[str]
    leader_check_ms: int
    standby_for: _types_pb2.Lease
    def __init__(self, acknowledged: bool = ..., leader_address: _Optional[str] = ..., incarnation: _Optional[int] = ..., next_heartbeat_ms: _Optional[int] = ..., revoked: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., endpoints: _Optional[_Iterable[str]] = ..., not_renewed: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., lease_ttl_ms: _Optional[int] = ..., stopping: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., leader_time_ms: _Optional[int] = ..., is_awaited: bool = ..., neighbors: _Optional[_Iterable[_Union[Neighbor, _Mapping]]] = ..., aborting: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., silent_replicas: _Optional[_Iterable[str]] = ..., leader_check_ms: _Optional[int] = ..., standby_for: _Optional[_Union[_types_pb2.Lease, _Mapping]] = ...) -> None: ...

class PollTaskRequest(_message.Message):
    __slots__ = ("node_id", "wait_ms", "max_tasks", "incarnation")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_TASKS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    wait_ms: int
    max_tasks: int
    incarnation: int
    def __init__(self, node_id: _Optional[str] = ..., wait_ms: _Optional[int] = ..., max_tasks: _Optional[int] = ..., incarnation: _Optional[int] = ...) -> None: ...

class PollTaskResponse(_message.Message):
    __slots__ = ("task", "has_task", "tasks")
    TASK_FIELD_NUMBER: _ClassVar[int]
    HAS_TASK_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    task: _types_pb2.Task
    has_task: bool
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.Task]
    def __init__(self, task: _Optional[_Union[_types_pb2.Task, _Mapping]] = ..., has_task: bool = ..., tasks: _Optional[_Iterable[_Union[_types_pb2.Task, _Mapping]]] = ...) -> None: ...

class ReportTaskResultRequest(_message.Message):
    __slots__ = ("task_id", "final_status", "result_data", "lease_epoch", "exit_code", "reason", "digest", "infrastructure", "log_artifact", "output_artifacts", "measurement", "kept_folder", "own_error")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    FINAL_STATUS_FIELD_NUMBER: _ClassVar[int]
    RESULT_DATA_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    INFRASTRUCTURE_FIELD_NUMBER: _ClassVar[int]
    LOG_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_ARTIFACTS_FIELD_NUMBER: _ClassVar[int]
    MEASUREMENT_FIELD_NUMBER: _ClassVar[int]
    KEPT_FOLDER_FIELD_NUMBER: _ClassVar[int]
    OWN_ERROR_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    final_status: _types_pb2.TaskStatus
    result_data: str
    lease_epoch: int
    exit_code: int
    reason: str
    digest: bytes
    infrastructure: bool
    log_artifact: str
    output_artifacts: _containers.RepeatedScalarFieldContainer[str]
    measurement: _types_pb2.Measurement
    kept_folder: str
    own_error: str
    def __init__(self, task_id: _Optional[str] = ..., final_status: _Optional[_Union[_types_pb2.TaskStatus, str]] = ..., result_data: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., exit_code: _Optional[int] = ..., reason: _Optional[str] = ..., digest: _Optional[bytes] = ..., infrastructure: bool = ..., log_artifact: _Optional[str] = ..., output_artifacts: _Optional[_Iterable[str]] = ..., measurement: _Optional[_Union[_types_pb2.Measurement, _Mapping]] = ..., kept_folder: _Optional[str] = ..., own_error: _Optional[str] = ...) -> None: ...

class FileOwner(_message.Message):
    __slots__ = ("job_id", "task_id", "created_at")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    created_at: int
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., created_at: _Optional[int] = ...) -> None: ...

class FindOwnersRequest(_message.Message):
    __slots__ = ("node_id", "owners")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    OWNERS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    owners: _containers.RepeatedCompositeFieldContainer[FileOwner]
    def __init__(self, node_id: _Optional[str] = ..., owners: _Optional[_Iterable[_Union[FileOwner, _Mapping]]] = ...) -> None: ...

class FindOwnersResponse(_message.Message):
    __slots__ = ("exists", "cluster_id")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    exists: _containers.RepeatedScalarFieldContainer[bool]
    cluster_id: str
    def __init__(self, exists: _Optional[_Iterable[bool]] = ..., cluster_id: _Optional[str] = ...) -> None: ...

class ReportTaskResultResponse(_message.Message):
    __slots__ = ("acknowledged", "outcome")
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    acknowledged: bool
    outcome: ReportOutcome
    def __init__(self, acknowledged: bool = ..., outcome: _Optional[_Union[ReportOutcome, str]] = ...) -> None: ...

class StartTaskRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "pending_reason")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PENDING_REASON_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    pending_reason: str
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., pending_reason: _Optional[str] = ...) -> None: ...

class StartTaskResponse(_message.Message):
    __slots__ = ("acknowledged",)
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    acknowledged: bool
    def __init__(self, acknowledged: bool = ...) -> None: ...

class PinRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "pin")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    pin: _types_pb2.Label
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., pin: _Optional[_Union[_types_pb2.Label, _Mapping]] = ...) -> None: ...

class PinResponse(_message.Message):
    __slots__ = ("value",)
    VALUE_FIELD_NUMBER: _ClassVar[int]
    value: str
    def __init__(self, value: _Optional[str] = ...) -> None: ...

class UpdateCheckpointsRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "update", "reads_trees")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    READS_TREES_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    update: _types_pb2.CheckpointUpdate
    reads_trees: bool
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., update: _Optional[_Union[_types_pb2.CheckpointUpdate, _Mapping]] = ..., reads_trees: bool = ...) -> None: ...

class UpdateCheckpointsResponse(_message.Message):
    __slots__ = ("status", "manifest_artifact", "version")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    status: _types_pb2.CheckpointStatus
    manifest_artifact: int
    version: int
    def __init__(self, status: _Optional[_Union[_types_pb2.CheckpointStatus, _Mapping]] = ..., manifest_artifact: _Optional[int] = ..., version: _Optional[int] = ...) -> None: ...

class GetSecretsRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ...) -> None: ...

class GetSecretsResponse(_message.Message):
    __slots__ = ("secrets",)
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    secrets: _containers.RepeatedCompositeFieldContainer[_types_pb2.Label]
    def __init__(self, secrets: _Optional[_Iterable[_Union[_types_pb2.Label, _Mapping]]] = ...) -> None: ...

class WriteLogRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "write")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    write: _types_pb2.LogWrite
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., write: _Optional[_Union[_types_pb2.LogWrite, _Mapping]] = ...) -> None: ...

class ListNodesRequest(_message.Message):
    __slots__ = ("consistency", "page_token")
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    consistency: _types_pb2.Consistency
    page_token: bytes
    def __init__(self, consistency: _Optional[_Union[_types_pb2.Consistency, str]] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListNodesResponse(_message.Message):
    __slots__ = ("nodes", "read_position", "age_ms", "next_page_token")
    NODES_FIELD_NUMBER: _ClassVar[int]
    READ_POSITION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[_types_pb2.Node]
    read_position: int
    age_ms: int
    next_page_token: bytes
    def __init__(self, nodes: _Optional[_Iterable[_Union[_types_pb2.Node, _Mapping]]] = ..., read_position: _Optional[int] = ..., age_ms: _Optional[int] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class DrainNodeRequest(_message.Message):
    __slots__ = ("node_id", "eligibility")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ELIGIBILITY_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    eligibility: _types_pb2.Eligibility
    def __init__(self, node_id: _Optional[str] = ..., eligibility: _Optional[_Union[_types_pb2.Eligibility, str]] = ...) -> None: ...

class DrainNodeResponse(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: _types_pb2.Node
    def __init__(self, node: _Optional[_Union[_types_pb2.Node, _Mapping]] = ...) -> None: ...

class ClearGpuFaultsRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    def __init__(self, node_id: _Optional[str] = ...) -> None: ...

class ClearGpuFaultsResponse(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: _types_pb2.Node
    def __init__(self, node: _Optional[_Union[_types_pb2.Node, _Mapping]] = ...) -> None: ...

class DeregisterRequest(_message.Message):
    __slots__ = ("node_id", "incarnation")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    incarnation: int
    def __init__(self, node_id: _Optional[str] = ..., incarnation: _Optional[int] = ...) -> None: ...

class DeregisterResponse(_message.Message):
    __slots__ = ("acknowledged",)
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    acknowledged: bool
    def __init__(self, acknowledged: bool = ...) -> None: ...

class SetMaintenanceRequest(_message.Message):
    __slots__ = ("node_id", "for_ms", "off")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    FOR_MS_FIELD_NUMBER: _ClassVar[int]
    OFF_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    for_ms: int
    off: bool
    def __init__(self, node_id: _Optional[str] = ..., for_ms: _Optional[int] = ..., off: bool = ...) -> None: ...

class SetMaintenanceResponse(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: _types_pb2.Node
    def __init__(self, node: _Optional[_Union[_types_pb2.Node, _Mapping]] = ...) -> None: ...
