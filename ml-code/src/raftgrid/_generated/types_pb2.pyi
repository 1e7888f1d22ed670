from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TaskStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PENDING: _ClassVar[TaskStatus]
    ASSIGNED: _ClassVar[TaskStatus]
    RUNNING: _ClassVar[TaskStatus]
    COMPLETED: _ClassVar[TaskStatus]
    FAILED: _ClassVar[TaskStatus]

class Phase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PHASE_QUEUED: _ClassVar[Phase]
    PHASE_BLOCKED: _ClassVar[Phase]
    PHASE_BACKOFF: _ClassVar[Phase]
    PHASE_SUSPENDED: _ClassVar[Phase]
    PHASE_LEASED: _ClassVar[Phase]
    PHASE_ACTIVE: _ClassVar[Phase]
    PHASE_STOPPING: _ClassVar[Phase]
    PHASE_COMPLETED: _ClassVar[Phase]
    PHASE_ERROR: _ClassVar[Phase]
    PHASE_RETRIES_EXHAUSTED: _ClassVar[Phase]
    PHASE_CANCELLED: _ClassVar[Phase]
    PHASE_DEADLINE: _ClassVar[Phase]
    PHASE_LOST: _ClassVar[Phase]
    PHASE_DEPENDENCY_FAILED: _ClassVar[Phase]

class NodeStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HEALTHY: _ClassVar[NodeStatus]
    UNHEALTHY: _ClassVar[NodeStatus]
    UNKNOWN: _ClassVar[NodeStatus]

class Eligibility(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ELIGIBLE: _ClassVar[Eligibility]
    CORDONED: _ClassVar[Eligibility]
    DRAINING: _ClassVar[Eligibility]

class Consistency(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LINEARIZABLE: _ClassVar[Consistency]
    LEASE: _ClassVar[Consistency]
    LOCAL: _ClassVar[Consistency]

class Operator(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OP_EQUAL: _ClassVar[Operator]
    OP_NOT_EQUAL: _ClassVar[Operator]
    OP_IN: _ClassVar[Operator]
    OP_AT_LEAST: _ClassVar[Operator]
    OP_AT_MOST: _ClassVar[Operator]
    OP_EXISTS: _ClassVar[Operator]
    OP_NOT_EXISTS: _ClassVar[Operator]

class Condition(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    WHEN_COMPLETED: _ClassVar[Condition]
    WHEN_FAILED: _ClassVar[Condition]
    WHEN_ENDED: _ClassVar[Condition]

class FailureReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REASON_UNSPECIFIED: _ClassVar[FailureReason]
    REASON_STALE_LEASE: _ClassVar[FailureReason]
    REASON_OUTCOME_UNKNOWN: _ClassVar[FailureReason]
    REASON_MISMATCH: _ClassVar[FailureReason]
    REASON_STALE: _ClassVar[FailureReason]
    REASON_NO_LEADER: _ClassVar[FailureReason]
    REASON_UPLOAD_INCOMPLETE: _ClassVar[FailureReason]
    REASON_UPLOAD_RUNNING: _ClassVar[FailureReason]
    REASON_FILE_NOT_READABLE: _ClassVar[FailureReason]
    REASON_NOT_CAUGHT_UP: _ClassVar[FailureReason]
    REASON_RATE_LIMITED: _ClassVar[FailureReason]
    REASON_BUSY: _ClassVar[FailureReason]
    REASON_FULL: _ClassVar[FailureReason]
    REASON_IN_USE: _ClassVar[FailureReason]
    REASON_AMBIGUOUS: _ClassVar[FailureReason]
PENDING: TaskStatus
ASSIGNED: TaskStatus
RUNNING: TaskStatus
COMPLETED: TaskStatus
FAILED: TaskStatus
PHASE_QUEUED: Phase
PHASE_BLOCKED: Phase
PHASE_BACKOFF: Phase
PHASE_SUSPENDED: Phase
PHASE_LEASED: Phase
PHASE_ACTIVE: Phase
PHASE_STOPPING: Phase
PHASE_COMPLETED: Phase
PHASE_ERROR: Phase
PHASE_RETRIES_EXHAUSTED: Phase
PHASE_CANCELLED: Phase
PHASE_DEADLINE: Phase
PHASE_LOST: Phase
PHASE_DEPENDENCY_FAILED: Phase
HEALTHY: NodeStatus
UNHEALTHY: NodeStatus
UNKNOWN: NodeStatus
ELIGIBLE: Eligibility
CORDONED: Eligibility
DRAINING: Eligibility
LINEARIZABLE: Consistency
LEASE: Consistency
LOCAL: Consistency
OP_EQUAL: Operator
OP_NOT_EQUAL: Operator
OP_IN: Operator
OP_AT_LEAST: Operator
OP_AT_MOST: Operator
OP_EXISTS: Operator
OP_NOT_EXISTS: Operator
WHEN_COMPLETED: Condition
WHEN_FAILED: Condition
WHEN_ENDED: Condition
REASON_UNSPECIFIED: FailureReason
REASON_STALE_LEASE: FailureReason
REASON_OUTCOME_UNKNOWN: FailureReason
REASON_MISMATCH: FailureReason
REASON_STALE: FailureReason
REASON_NO_LEADER: FailureReason
REASON_UPLOAD_INCOMPLETE: FailureReason
REASON_UPLOAD_RUNNING: FailureReason
REASON_FILE_NOT_READABLE: FailureReason
REASON_NOT_CAUGHT_UP: FailureReason
REASON_RATE_LIMITED: FailureReason
REASON_BUSY: FailureReason
REASON_FULL: FailureReason
REASON_IN_USE: FailureReason
REASON_AMBIGUOUS: FailureReason

class Label(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: str
    value: str
    def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class Resources(_message.Message):
    __slots__ = ("cpu_milli", "memory_bytes", "gpus", "slots")
    CPU_MILLI_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    GPUS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    cpu_milli: int
    memory_bytes: int
    gpus: int
    slots: int
    def __init__(self, cpu_milli: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., gpus: _Optional[int] = ..., slots: _Optional[int] = ...) -> None: ...

class Constraint(_message.Message):
    __slots__ = ("key", "value", "operator", "values")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    key: str
    value: str
    operator: Operator
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ..., operator: _Optional[_Union[Operator, str]] = ..., values: _Optional[_Iterable[str]] = ...) -> None: ...

class Preference(_message.Message):
    __slots__ = ("wanted", "weight")
    WANTED_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    wanted: Constraint
    weight: int
    def __init__(self, wanted: _Optional[_Union[Constraint, _Mapping]] = ..., weight: _Optional[int] = ...) -> None: ...

class GangSpec(_message.Message):
    __slots__ = ("min_members", "max_members")
    MIN_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    MAX_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    min_members: int
    max_members: int
    def __init__(self, min_members: _Optional[int] = ..., max_members: _Optional[int] = ...) -> None: ...

class GangPlace(_message.Message):
    __slots__ = ("rank", "world_size", "master_node_id", "master_address", "generation")
    RANK_FIELD_NUMBER: _ClassVar[int]
    WORLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    MASTER_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    MASTER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    rank: int
    world_size: int
    master_node_id: str
    master_address: str
    generation: int
    def __init__(self, rank: _Optional[int] = ..., world_size: _Optional[int] = ..., master_node_id: _Optional[str] = ..., master_address: _Optional[str] = ..., generation: _Optional[int] = ...) -> None: ...

class LogWrite(_message.Message):
    __slots__ = ("offset", "data", "artifact_id")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    offset: int
    data: bytes
    artifact_id: int
    def __init__(self, offset: _Optional[int] = ..., data: _Optional[bytes] = ..., artifact_id: _Optional[int] = ...) -> None: ...

class LogExtent(_message.Message):
    __slots__ = ("end", "inline_from")
    END_FIELD_NUMBER: _ClassVar[int]
    INLINE_FROM_FIELD_NUMBER: _ClassVar[int]
    end: int
    inline_from: int
    def __init__(self, end: _Optional[int] = ..., inline_from: _Optional[int] = ...) -> None: ...

class Dependency(_message.Message):
    __slots__ = ("task_id", "condition")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    condition: Condition
    def __init__(self, task_id: _Optional[str] = ..., condition: _Optional[_Union[Condition, str]] = ...) -> None: ...

class TaskSpec(_message.Message):
    __slots__ = ("resources", "max_retries", "retries_given", "start_timeout_ms", "run_timeout_ms", "deadline_unix_ms", "queue_ttl_ms", "constraints", "priority", "env", "bundle_artifact", "on_disconnect", "preferred_nodes", "queue", "preferences", "spread_over", "preemptible", "labels", "depends_on", "limits", "requirements", "requirements_file", "legacy_agents", "outputs", "optional_outputs", "image", "secrets", "auxiliary", "checkpoints", "gpus_if_any")
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    MAX_RETRIES_FIELD_NUMBER: _ClassVar[int]
    RETRIES_GIVEN_FIELD_NUMBER: _ClassVar[int]
    START_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CONSTRAINTS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    ENV_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_NODES_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PREFERENCES_FIELD_NUMBER: _ClassVar[int]
    SPREAD_OVER_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIBLE_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    DEPENDS_ON_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    REQUIREMENTS_FIELD_NUMBER: _ClassVar[int]
    REQUIREMENTS_FILE_FIELD_NUMBER: _ClassVar[int]
    LEGACY_AGENTS_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    OPTIONAL_OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    IMAGE_FIELD_NUMBER: _ClassVar[int]
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    AUXILIARY_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    GPUS_IF_ANY_FIELD_NUMBER: _ClassVar[int]
    resources: Resources
    max_retries: int
    retries_given: bool
    start_timeout_ms: int
    run_timeout_ms: int
    deadline_unix_ms: int
    queue_ttl_ms: int
    constraints: _containers.RepeatedCompositeFieldContainer[Constraint]
    priority: int
    env: _containers.RepeatedCompositeFieldContainer[Label]
    bundle_artifact: str
    on_disconnect: str
    preferred_nodes: _containers.RepeatedScalarFieldContainer[str]
    queue: str
    preferences: _containers.RepeatedCompositeFieldContainer[Preference]
    spread_over: str
    preemptible: bool
    labels: _containers.RepeatedCompositeFieldContainer[Label]
    depends_on: _containers.RepeatedCompositeFieldContainer[Dependency]
    limits: Limits
    requirements: str
    requirements_file: str
    legacy_agents: bool
    outputs: _containers.RepeatedScalarFieldContainer[str]
    optional_outputs: _containers.RepeatedScalarFieldContainer[str]
    image: str
    secrets: _containers.RepeatedScalarFieldContainer[str]
    auxiliary: bool
    checkpoints: CheckpointSpec
    gpus_if_any: int
    def __init__(self, resources: _Optional[_Union[Resources, _Mapping]] = ..., max_retries: _Optional[int] = ..., retries_given: bool = ..., start_timeout_ms: _Optional[int] = ..., run_timeout_ms: _Optional[int] = ..., deadline_unix_ms: _Optional[int] = ..., queue_ttl_ms: _Optional[int] = ..., constraints: _Optional[_Iterable[_Union[Constraint, _Mapping]]] = ..., priority: _Optional[int] = ..., env: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., bundle_artifact: _Optional[str] = ..., on_disconnect: _Optional[str] = ..., preferred_nodes: _Optional[_Iterable[str]] = ..., queue: _Optional[str] = ..., preferences: _Optional[_Iterable[_Union[Preference, _Mapping]]] = ..., spread_over: _Optional[str] = ..., preemptible: bool = ..., labels: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., depends_on: _Optional[_Iterable[_Union[Dependency, _Mapping]]] = ..., limits: _Optional[_Union[Limits, _Mapping]] = ..., requirements: _Optional[str] = ..., requirements_file: _Optional[str] = ..., legacy_agents: bool = ..., outputs: _Optional[_Iterable[str]] = ..., optional_outputs: _Optional[_Iterable[str]] = ..., image: _Optional[str] = ..., secrets: _Optional[_Iterable[str]] = ..., auxiliary: bool = ..., checkpoints: _Optional[_Union[CheckpointSpec, _Mapping]] = ..., gpus_if_any: _Optional[int] = ...) -> None: ...

class CheckpointSpec(_message.Message):
    __slots__ = ("path", "resume_args", "marker", "pattern", "quiet_ms", "resizable", "keep_every")
    PATH_FIELD_NUMBER: _ClassVar[int]
    RESUME_ARGS_FIELD_NUMBER: _ClassVar[int]
    MARKER_FIELD_NUMBER: _ClassVar[int]
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    QUIET_MS_FIELD_NUMBER: _ClassVar[int]
    RESIZABLE_FIELD_NUMBER: _ClassVar[int]
    KEEP_EVERY_FIELD_NUMBER: _ClassVar[int]
    path: str
    resume_args: _containers.RepeatedScalarFieldContainer[str]
    marker: str
    pattern: str
    quiet_ms: int
    resizable: bool
    keep_every: int
    def __init__(self, path: _Optional[str] = ..., resume_args: _Optional[_Iterable[str]] = ..., marker: _Optional[str] = ..., pattern: _Optional[str] = ..., quiet_ms: _Optional[int] = ..., resizable: bool = ..., keep_every: _Optional[int] = ...) -> None: ...

class CheckpointStatus(_message.Message):
    __slots__ = ("owner", "created_ms", "version", "stored_ms", "newest", "failures", "warning", "notes", "goodput")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STORED_MS_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    GOODPUT_FIELD_NUMBER: _ClassVar[int]
    owner: str
    created_ms: int
    version: int
    stored_ms: int
    newest: str
    failures: int
    warning: str
    notes: _containers.RepeatedScalarFieldContainer[str]
    goodput: CheckpointGoodput
    def __init__(self, owner: _Optional[str] = ..., created_ms: _Optional[int] = ..., version: _Optional[int] = ..., stored_ms: _Optional[int] = ..., newest: _Optional[str] = ..., failures: _Optional[int] = ..., warning: _Optional[str] = ..., notes: _Optional[_Iterable[str]] = ..., goodput: _Optional[_Union[CheckpointGoodput, _Mapping]] = ...) -> None: ...

class CheckpointGoodput(_message.Message):
    __slots__ = ("computing_ms", "saving_ms", "lost", "saves", "storing_ms", "restart_count", "failures", "restarts")
    COMPUTING_MS_FIELD_NUMBER: _ClassVar[int]
    SAVING_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    SAVES_FIELD_NUMBER: _ClassVar[int]
    STORING_MS_FIELD_NUMBER: _ClassVar[int]
    RESTART_COUNT_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    computing_ms: int
    saving_ms: int
    lost: RestartCost
    saves: int
    storing_ms: int
    restart_count: int
    failures: int
    restarts: _containers.RepeatedCompositeFieldContainer[Restart]
    def __init__(self, computing_ms: _Optional[int] = ..., saving_ms: _Optional[int] = ..., lost: _Optional[_Union[RestartCost, _Mapping]] = ..., saves: _Optional[int] = ..., storing_ms: _Optional[int] = ..., restart_count: _Optional[int] = ..., failures: _Optional[int] = ..., restarts: _Optional[_Iterable[_Union[Restart, _Mapping]]] = ...) -> None: ...

class Restart(_message.Message):
    __slots__ = ("at_ms", "cause", "cost")
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    at_ms: int
    cause: str
    cost: RestartCost
    def __init__(self, at_ms: _Optional[int] = ..., cause: _Optional[str] = ..., cost: _Optional[_Union[RestartCost, _Mapping]] = ...) -> None: ...

class RestartCost(_message.Message):
    __slots__ = ("finding_ms", "restoring_ms", "starting_ms", "repeating_ms")
    FINDING_MS_FIELD_NUMBER: _ClassVar[int]
    RESTORING_MS_FIELD_NUMBER: _ClassVar[int]
    STARTING_MS_FIELD_NUMBER: _ClassVar[int]
    REPEATING_MS_FIELD_NUMBER: _ClassVar[int]
    finding_ms: int
    restoring_ms: int
    starting_ms: int
    repeating_ms: int
    def __init__(self, finding_ms: _Optional[int] = ..., restoring_ms: _Optional[int] = ..., starting_ms: _Optional[int] = ..., repeating_ms: _Optional[int] = ...) -> None: ...

class CheckpointUpdate(_message.Message):
    __slots__ = ("begin", "commit", "warning", "note", "refusal", "discard", "damaged_version", "progress")
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_VERSION_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    begin: bool
    commit: SnapshotCommit
    warning: str
    note: str
    refusal: str
    discard: bool
    damaged_version: int
    progress: ProgramProgress
    def __init__(self, begin: bool = ..., commit: _Optional[_Union[SnapshotCommit, _Mapping]] = ..., warning: _Optional[str] = ..., note: _Optional[str] = ..., refusal: _Optional[str] = ..., discard: bool = ..., damaged_version: _Optional[int] = ..., progress: _Optional[_Union[ProgramProgress, _Mapping]] = ...) -> None: ...

class ProgramProgress(_message.Message):
    __slots__ = ("start_age_ms", "has_steps", "first_step_age_ms", "last_step_age_ms", "has_ended")
    START_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_STEPS_FIELD_NUMBER: _ClassVar[int]
    FIRST_STEP_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_STEP_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_ENDED_FIELD_NUMBER: _ClassVar[int]
    start_age_ms: int
    has_steps: bool
    first_step_age_ms: int
    last_step_age_ms: int
    has_ended: bool
    def __init__(self, start_age_ms: _Optional[int] = ..., has_steps: bool = ..., first_step_age_ms: _Optional[int] = ..., last_step_age_ms: _Optional[int] = ..., has_ended: bool = ...) -> None: ...

class SnapshotCommit(_message.Message):
    __slots__ = ("manifest_artifact", "is_tree", "chunk_artifacts", "newest", "has_new_checkpoint", "is_final", "tree_bytes", "age_ms", "pause_ms")
    MANIFEST_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    IS_TREE_FIELD_NUMBER: _ClassVar[int]
    CHUNK_ARTIFACTS_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    HAS_NEW_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    TREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    manifest_artifact: int
    is_tree: bool
    chunk_artifacts: _containers.RepeatedScalarFieldContainer[int]
    newest: str
    has_new_checkpoint: bool
    is_final: bool
    tree_bytes: int
    age_ms: int
    pause_ms: int
    def __init__(self, manifest_artifact: _Optional[int] = ..., is_tree: bool = ..., chunk_artifacts: _Optional[_Iterable[int]] = ..., newest: _Optional[str] = ..., has_new_checkpoint: bool = ..., is_final: bool = ..., tree_bytes: _Optional[int] = ..., age_ms: _Optional[int] = ..., pause_ms: _Optional[int] = ...) -> None: ...

class Limits(_message.Message):
    __slots__ = ("memory_bytes", "processes", "cpu_milli")
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    CPU_MILLI_FIELD_NUMBER: _ClassVar[int]
    memory_bytes: int
    processes: int
    cpu_milli: int
    def __init__(self, memory_bytes: _Optional[int] = ..., processes: _Optional[int] = ..., cpu_milli: _Optional[int] = ...) -> None: ...

class Task(_message.Message):
    __slots__ = ("task_id", "task_type", "status", "assigned_node_id", "task_data", "created_at", "started_at", "completed_at", "result_data", "phase", "attempt", "lease_epoch", "failure_reason", "pending_reason", "spec", "job_id", "parent_task_id", "revision", "principal", "queue", "log_artifact", "gang_place", "array_index", "array_count", "parameters", "train", "pinned_inputs", "gpu_ids", "pins", "measurement", "kept_files")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_TYPE_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    ASSIGNED_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_DATA_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_AT_FIELD_NUMBER: _ClassVar[int]
    RESULT_DATA_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    FAILURE_REASON_FIELD_NUMBER: _ClassVar[int]
    PENDING_REASON_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    PARENT_TASK_ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LOG_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    GANG_PLACE_FIELD_NUMBER: _ClassVar[int]
    ARRAY_INDEX_FIELD_NUMBER: _ClassVar[int]
    ARRAY_COUNT_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    TRAIN_FIELD_NUMBER: _ClassVar[int]
    PINNED_INPUTS_FIELD_NUMBER: _ClassVar[int]
    GPU_IDS_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    MEASUREMENT_FIELD_NUMBER: _ClassVar[int]
    KEPT_FILES_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    task_type: str
    status: TaskStatus
    assigned_node_id: str
    task_data: bytes
    created_at: int
    started_at: int
    completed_at: int
    result_data: str
    phase: Phase
    attempt: int
    lease_epoch: int
    failure_reason: str
    pending_reason: str
    spec: TaskSpec
    job_id: str
    parent_task_id: str
    revision: int
    principal: str
    queue: str
    log_artifact: str
    gang_place: GangPlace
    array_index: int
    array_count: int
    parameters: _containers.RepeatedCompositeFieldContainer[Label]
    train: bytes
    pinned_inputs: _containers.RepeatedCompositeFieldContainer[Label]
    gpu_ids: _containers.RepeatedScalarFieldContainer[str]
    pins: _containers.RepeatedCompositeFieldContainer[Label]
    measurement: Measurement
    kept_files: str
    def __init__(self, task_id: _Optional[str] = ..., task_type: _Optional[str] = ..., status: _Optional[_Union[TaskStatus, str]] = ..., assigned_node_id: _Optional[str] = ..., task_data: _Optional[bytes] = ..., created_at: _Optional[int] = ..., started_at: _Optional[int] = ..., completed_at: _Optional[int] = ..., result_data: _Optional[str] = ..., phase: _Optional[_Union[Phase, str]] = ..., attempt: _Optional[int] = ..., lease_epoch: _Optional[int] = ..., failure_reason: _Optional[str] = ..., pending_reason: _Optional[str] = ..., spec: _Optional[_Union[TaskSpec, _Mapping]] = ..., job_id: _Optional[str] = ..., parent_task_id: _Optional[str] = ..., revision: _Optional[int] = ..., principal: _Optional[str] = ..., queue: _Optional[str] = ..., log_artifact: _Optional[str] = ..., gang_place: _Optional[_Union[GangPlace, _Mapping]] = ..., array_index: _Optional[int] = ..., array_count: _Optional[int] = ..., parameters: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., train: _Optional[bytes] = ..., pinned_inputs: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., gpu_ids: _Optional[_Iterable[str]] = ..., pins: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., measurement: _Optional[_Union[Measurement, _Mapping]] = ..., kept_files: _Optional[str] = ...) -> None: ...

class Measurement(_message.Message):
    __slots__ = ("task_id", "epoch", "cpu_ms", "memory_bytes", "memory_peak_bytes", "gpu_samples", "gpu_percent", "gpu_mean_percent", "gpu_memory_bytes", "gpu_memory_peak_bytes")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CPU_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_PEAK_BYTES_FIELD_NUMBER: _ClassVar[int]
    GPU_SAMPLES_FIELD_NUMBER: _ClassVar[int]
    GPU_PERCENT_FIELD_NUMBER: _ClassVar[int]
    GPU_MEAN_PERCENT_FIELD_NUMBER: _ClassVar[int]
    GPU_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    GPU_MEMORY_PEAK_BYTES_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    epoch: int
    cpu_ms: int
    memory_bytes: int
    memory_peak_bytes: int
    gpu_samples: int
    gpu_percent: int
    gpu_mean_percent: int
    gpu_memory_bytes: int
    gpu_memory_peak_bytes: int
    def __init__(self, task_id: _Optional[str] = ..., epoch: _Optional[int] = ..., cpu_ms: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., memory_peak_bytes: _Optional[int] = ..., gpu_samples: _Optional[int] = ..., gpu_percent: _Optional[int] = ..., gpu_mean_percent: _Optional[int] = ..., gpu_memory_bytes: _Optional[int] = ..., gpu_memory_peak_bytes: _Optional[int] = ...) -> None: ...

class Gpu(_message.Message):
    __slots__ = ("model", "memory_bytes", "id", "is_taken", "fault", "obstacle")
    MODEL_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    IS_TAKEN_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    model: str
    memory_bytes: int
    id: str
    is_taken: bool
    fault: str
    obstacle: str
    def __init__(self, model: _Optional[str] = ..., memory_bytes: _Optional[int] = ..., id: _Optional[str] = ..., is_taken: bool = ..., fault: _Optional[str] = ..., obstacle: _Optional[str] = ...) -> None: ...

class GpuProblem(_message.Message):
    __slots__ = ("id", "fault", "obstacle")
    ID_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    id: str
    fault: str
    obstacle: str
    def __init__(self, id: _Optional[str] = ..., fault: _Optional[str] = ..., obstacle: _Optional[str] = ...) -> None: ...

class Node(_message.Message):
    __slots__ = ("node_id", "address", "cloud_provider", "region", "status", "last_heartbeat", "cpu_usage", "memory_usage", "active_tasks", "labels", "capacity", "allocated", "eligibility", "incarnation", "version", "gpus", "unable", "arch", "os", "maintenance_until_ms", "problem", "task_types", "legacy", "groups", "accepted_groups", "container_engine", "stop_grace_ms", "suspicious_failures", "measurements", "has_broken_gpus")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CLOUD_PROVIDER_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    LAST_HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    CPU_USAGE_FIELD_NUMBER: _ClassVar[int]
    MEMORY_USAGE_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_TASKS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_FIELD_NUMBER: _ClassVar[int]
    ALLOCATED_FIELD_NUMBER: _ClassVar[int]
    ELIGIBILITY_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    GPUS_FIELD_NUMBER: _ClassVar[int]
    UNABLE_FIELD_NUMBER: _ClassVar[int]
    ARCH_FIELD_NUMBER: _ClassVar[int]
    OS_FIELD_NUMBER: _ClassVar[int]
    MAINTENANCE_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    TASK_TYPES_FIELD_NUMBER: _ClassVar[int]
    LEGACY_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_GROUPS_FIELD_NUMBER: _ClassVar[int]
    CONTAINER_ENGINE_FIELD_NUMBER: _ClassVar[int]
    STOP_GRACE_MS_FIELD_NUMBER: _ClassVar[int]
    SUSPICIOUS_FAILURES_FIELD_NUMBER: _ClassVar[int]
    MEASUREMENTS_FIELD_NUMBER: _ClassVar[int]
    HAS_BROKEN_GPUS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    cloud_provider: str
    region: str
    status: NodeStatus
    last_heartbeat: int
    cpu_usage: float
    memory_usage: float
    active_tasks: int
    labels: _containers.RepeatedCompositeFieldContainer[Label]
    capacity: Resources
    allocated: Resources
    eligibility: Eligibility
    incarnation: int
    version: str
    gpus: _containers.RepeatedCompositeFieldContainer[Gpu]
    unable: _containers.RepeatedScalarFieldContainer[str]
    arch: str
    os: str
    maintenance_until_ms: int
    problem: str
    task_types: _containers.RepeatedScalarFieldContainer[str]
    legacy: bool
    groups: _containers.RepeatedScalarFieldContainer[str]
    accepted_groups: _containers.RepeatedScalarFieldContainer[str]
    container_engine: str
    stop_grace_ms: int
    suspicious_failures: int
    measurements: _containers.RepeatedCompositeFieldContainer[Measurement]
    has_broken_gpus: bool
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ..., cloud_provider: _Optional[str] = ..., region: _Optional[str] = ..., status: _Optional[_Union[NodeStatus, str]] = ..., last_heartbeat: _Optional[int] = ..., cpu_usage: _Optional[float] = ..., memory_usage: _Optional[float] = ..., active_tasks: _Optional[int] = ..., labels: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., capacity: _Optional[_Union[Resources, _Mapping]] = ..., allocated: _Optional[_Union[Resources, _Mapping]] = ..., eligibility: _Optional[_Union[Eligibility, str]] = ..., incarnation: _Optional[int] = ..., version: _Optional[str] = ..., gpus: _Optional[_Iterable[_Union[Gpu, _Mapping]]] = ..., unable: _Optional[_Iterable[str]] = ..., arch: _Optional[str] = ..., os: _Optional[str] = ..., maintenance_until_ms: _Optional[int] = ..., problem: _Optional[str] = ..., task_types: _Optional[_Iterable[str]] = ..., legacy: bool = ..., groups: _Optional[_Iterable[str]] = ..., accepted_groups: _Optional[_Iterable[str]] = ..., container_engine: _Optional[str] = ..., stop_grace_ms: _Optional[int] = ..., suspicious_failures: _Optional[int] = ..., measurements: _Optional[_Iterable[_Union[Measurement, _Mapping]]] = ..., has_broken_gpus: bool = ...) -> None: ...

class Lease(_message.Message):
    __slots__ = ("task_id", "epoch")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    epoch: int
    def __init__(self, task_id: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class Queue(_message.Message):
    __slots__ = ("name", "weight", "quota", "max_running", "default_priority", "usage", "running_tasks", "open_tasks", "revision")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    MAX_RUNNING_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    RUNNING_TASKS_FIELD_NUMBER: _ClassVar[int]
    OPEN_TASKS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    name: str
    weight: int
    quota: Resources
    max_running: int
    default_priority: int
    usage: Resources
    running_tasks: int
    open_tasks: int
    revision: int
    def __init__(self, name: _Optional[str] = ..., weight: _Optional[int] = ..., quota: _Optional[_Union[Resources, _Mapping]] = ..., max_running: _Optional[int] = ..., default_priority: _Optional[int] = ..., usage: _Optional[_Union[Resources, _Mapping]] = ..., running_tasks: _Optional[int] = ..., open_tasks: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class CallStatus(_message.Message):
    __slots__ = ("code", "message", "details")
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    code: int
    message: str
    details: _containers.RepeatedCompositeFieldContainer[CallStatusDetail]
    def __init__(self, code: _Optional[int] = ..., message: _Optional[str] = ..., details: _Optional[_Iterable[_Union[CallStatusDetail, _Mapping]]] = ...) -> None: ...

class CallStatusDetail(_message.Message):
    __slots__ = ("type_url", "value")
    TYPE_URL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    type_url: str
    value: bytes
    def __init__(self, type_url: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class ErrorInfo(_message.Message):
    __slots__ = ("reason", "domain", "metadata")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REASON_FIELD_NUMBER: _ClassVar[int]
    DOMAIN_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    reason: str
    domain: str
    metadata: _containers.ScalarMap[str, str]
    def __init__(self, reason: _Optional[str] = ..., domain: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ...) -> None: ...

class RowSpan(_message.Message):
    __slots__ = ("total", "first", "count")
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    total: int
    first: int
    count: int
    def __init__(self, total: _Optional[int] = ..., first: _Optional[int] = ..., count: _Optional[int] = ...) -> None: ...

class BatchSpan(_message.Message):
    __slots__ = ("loop_name", "first", "used", "skipped", "batch_size")
    LOOP_NAME_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    BATCH_SIZE_FIELD_NUMBER: _ClassVar[int]
    loop_name: str
    first: int
    used: int
    skipped: int
    batch_size: int
    def __init__(self, loop_name: _Optional[str] = ..., first: _Optional[int] = ..., used: _Optional[int] = ..., skipped: _Optional[int] = ..., batch_size: _Optional[int] = ...) -> None: ...
