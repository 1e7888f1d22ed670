from raftgrid._generated import types_pb2 as _types_pb2
from raftgrid._generated import ml_pb2 as _ml_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class JobPhase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    JOB_INIT: _ClassVar[JobPhase]
    JOB_RUNNING: _ClassVar[JobPhase]
    JOB_COMPLETED: _ClassVar[JobPhase]
    JOB_FAILED: _ClassVar[JobPhase]
    JOB_CANCELLED: _ClassVar[JobPhase]
    JOB_PAUSED: _ClassVar[JobPhase]
    JOB_REJECTED: _ClassVar[JobPhase]
    JOB_STORING: _ClassVar[JobPhase]

class TrainMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TRAIN_MODE_UNKNOWN: _ClassVar[TrainMode]
    TRAIN_MODE_FREE: _ClassVar[TrainMode]
    TRAIN_MODE_PINNED: _ClassVar[TrainMode]

class FindingKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FINDING_MISMATCH: _ClassVar[FindingKind]
    FINDING_IRREPRODUCIBLE: _ClassVar[FindingKind]
    FINDING_FAULTY_NODE: _ClassVar[FindingKind]
    FINDING_NONDETERMINISTIC: _ClassVar[FindingKind]
    FINDING_UNDECIDED: _ClassVar[FindingKind]
JOB_INIT: JobPhase
JOB_RUNNING: JobPhase
JOB_COMPLETED: JobPhase
JOB_FAILED: JobPhase
JOB_CANCELLED: JobPhase
JOB_PAUSED: JobPhase
JOB_REJECTED: JobPhase
JOB_STORING: JobPhase
TRAIN_MODE_UNKNOWN: TrainMode
TRAIN_MODE_FREE: TrainMode
TRAIN_MODE_PINNED: TrainMode
FINDING_MISMATCH: FindingKind
FINDING_IRREPRODUCIBLE: FindingKind
FINDING_FAULTY_NODE: FindingKind
FINDING_NONDETERMINISTIC: FindingKind
FINDING_UNDECIDED: FindingKind

class TrainSpec(_message.Message):
    __slots__ = ("shards", "trainers", "rounds", "quorum", "seed", "verify", "platform", "openblas_coretype", "retain_rounds", "initial_model", "optimizer", "combine", "norm_limit", "private", "processes", "origin", "keep_bytes", "tolerance", "sites", "min_contributions", "round_deadline_ms", "extensions_max", "on_shortfall", "verifies_when_idle", "spares", "elastic", "mode")
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    TRAINERS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FIELD_NUMBER: _ClassVar[int]
    OPENBLAS_CORETYPE_FIELD_NUMBER: _ClassVar[int]
    RETAIN_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    INITIAL_MODEL_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    COMBINE_FIELD_NUMBER: _ClassVar[int]
    NORM_LIMIT_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    KEEP_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOLERANCE_FIELD_NUMBER: _ClassVar[int]
    SITES_FIELD_NUMBER: _ClassVar[int]
    MIN_CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    ROUND_DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    EXTENSIONS_MAX_FIELD_NUMBER: _ClassVar[int]
    ON_SHORTFALL_FIELD_NUMBER: _ClassVar[int]
    VERIFIES_WHEN_IDLE_FIELD_NUMBER: _ClassVar[int]
    SPARES_FIELD_NUMBER: _ClassVar[int]
    ELASTIC_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    shards: int
    trainers: int
    rounds: int
    quorum: int
    seed: int
    verify: float
    platform: str
    openblas_coretype: str
    retain_rounds: int
    initial_model: str
    optimizer: _ml_pb2.Optimizer
    combine: _ml_pb2.Combine
    norm_limit: float
    private: bool
    processes: int
    origin: str
    keep_bytes: int
    tolerance: float
    sites: _containers.RepeatedScalarFieldContainer[str]
    min_contributions: int
    round_deadline_ms: int
    extensions_max: int
    on_shortfall: str
    verifies_when_idle: bool
    spares: int
    elastic: bool
    mode: TrainMode
    def __init__(self, shards: _Optional[int] = ..., trainers: _Optional[int] = ..., rounds: _Optional[int] = ..., quorum: _Optional[int] = ..., seed: _Optional[int] = ..., verify: _Optional[float] = ..., platform: _Optional[str] = ..., openblas_coretype: _Optional[str] = ..., retain_rounds: _Optional[int] = ..., initial_model: _Optional[str] = ..., optimizer: _Optional[_Union[_ml_pb2.Optimizer, _Mapping]] = ..., combine: _Optional[_Union[_ml_pb2.Combine, _Mapping]] = ..., norm_limit: _Optional[float] = ..., private: bool = ..., processes: _Optional[int] = ..., origin: _Optional[str] = ..., keep_bytes: _Optional[int] = ..., tolerance: _Optional[float] = ..., sites: _Optional[_Iterable[str]] = ..., min_contributions: _Optional[int] = ..., round_deadline_ms: _Optional[int] = ..., extensions_max: _Optional[int] = ..., on_shortfall: _Optional[str] = ..., verifies_when_idle: bool = ..., spares: _Optional[int] = ..., elastic: bool = ..., mode: _Optional[_Union[TrainMode, str]] = ...) -> None: ...

class JobSpec(_message.Message):
    __slots__ = ("name", "type", "task_data", "task", "train", "bundle_digest", "gang", "dag", "array", "sweep", "min_at_sites")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TASK_DATA_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    TRAIN_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    GANG_FIELD_NUMBER: _ClassVar[int]
    DAG_FIELD_NUMBER: _ClassVar[int]
    ARRAY_FIELD_NUMBER: _ClassVar[int]
    SWEEP_FIELD_NUMBER: _ClassVar[int]
    MIN_AT_SITES_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    task_data: bytes
    task: _types_pb2.TaskSpec
    train: TrainSpec
    bundle_digest: bytes
    gang: _types_pb2.GangSpec
    dag: _containers.RepeatedCompositeFieldContainer[DagTask]
    array: ArraySpec
    sweep: _containers.RepeatedCompositeFieldContainer[SweepParameter]
    min_at_sites: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., task_data: _Optional[bytes] = ..., task: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., train: _Optional[_Union[TrainSpec, _Mapping]] = ..., bundle_digest: _Optional[bytes] = ..., gang: _Optional[_Union[_types_pb2.GangSpec, _Mapping]] = ..., dag: _Optional[_Iterable[_Union[DagTask, _Mapping]]] = ..., array: _Optional[_Union[ArraySpec, _Mapping]] = ..., sweep: _Optional[_Iterable[_Union[SweepParameter, _Mapping]]] = ..., min_at_sites: _Optional[int] = ...) -> None: ...

class DagTask(_message.Message):
    __slots__ = ("name", "type", "task_data", "spec", "depends_on", "train")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TASK_DATA_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    DEPENDS_ON_FIELD_NUMBER: _ClassVar[int]
    TRAIN_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    task_data: bytes
    spec: _types_pb2.TaskSpec
    depends_on: _containers.RepeatedCompositeFieldContainer[DagEdge]
    train: TrainSpec
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., task_data: _Optional[bytes] = ..., spec: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., depends_on: _Optional[_Iterable[_Union[DagEdge, _Mapping]]] = ..., train: _Optional[_Union[TrainSpec, _Mapping]] = ...) -> None: ...

class DagEdge(_message.Message):
    __slots__ = ("name", "condition")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    condition: _types_pb2.Condition
    def __init__(self, name: _Optional[str] = ..., condition: _Optional[_Union[_types_pb2.Condition, str]] = ...) -> None: ...

class ArraySpec(_message.Message):
    __slots__ = ("count", "max_parallel", "train")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MAX_PARALLEL_FIELD_NUMBER: _ClassVar[int]
    TRAIN_FIELD_NUMBER: _ClassVar[int]
    count: int
    max_parallel: int
    train: TrainSpec
    def __init__(self, count: _Optional[int] = ..., max_parallel: _Optional[int] = ..., train: _Optional[_Union[TrainSpec, _Mapping]] = ...) -> None: ...

class SweepParameter(_message.Message):
    __slots__ = ("name", "values")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    name: str
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., values: _Optional[_Iterable[str]] = ...) -> None: ...

class Job(_message.Message):
    __slots__ = ("job_id", "spec", "phase", "reason", "created_at_ms", "finished_at_ms", "rounds_committed", "model_version", "model_digest", "model_artifact", "optimizer_state_artifact", "optimizer", "result_json", "metrics_json", "accepted", "duplicates", "stale", "rejected", "mismatches", "compared", "task_ids", "revision", "ledger_hash", "has_model", "principal", "gang_generation", "gang_user_failures", "gang_infrastructure_failures", "elements", "combine", "quarantined_nodes", "rounds_by_deadline", "extensions", "last_round_times", "total_round_times", "stopped", "lineage", "first_round", "kept_rounds", "within_tolerance", "largest_distance", "skipped", "pins", "rounds_by_absence", "outputs", "faulty_nodes", "waiting_task", "status", "pins_shards", "nondeterministic_operation", "platform_difference", "goodput", "roles", "calls", "hang")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    MODEL_VERSION_FIELD_NUMBER: _ClassVar[int]
    MODEL_DIGEST_FIELD_NUMBER: _ClassVar[int]
    MODEL_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_STATE_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    RESULT_JSON_FIELD_NUMBER: _ClassVar[int]
    METRICS_JSON_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    MISMATCHES_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    TASK_IDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    LEDGER_HASH_FIELD_NUMBER: _ClassVar[int]
    HAS_MODEL_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    GANG_GENERATION_FIELD_NUMBER: _ClassVar[int]
    GANG_USER_FAILURES_FIELD_NUMBER: _ClassVar[int]
    GANG_INFRASTRUCTURE_FAILURES_FIELD_NUMBER: _ClassVar[int]
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    COMBINE_FIELD_NUMBER: _ClassVar[int]
    QUARANTINED_NODES_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_BY_DEADLINE_FIELD_NUMBER: _ClassVar[int]
    EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    LAST_ROUND_TIMES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_ROUND_TIMES_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    FIRST_ROUND_FIELD_NUMBER: _ClassVar[int]
    KEPT_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    WITHIN_TOLERANCE_FIELD_NUMBER: _ClassVar[int]
    LARGEST_DISTANCE_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_BY_ABSENCE_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    FAULTY_NODES_FIELD_NUMBER: _ClassVar[int]
    WAITING_TASK_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    PINS_SHARDS_FIELD_NUMBER: _ClassVar[int]
    NONDETERMINISTIC_OPERATION_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_DIFFERENCE_FIELD_NUMBER: _ClassVar[int]
    GOODPUT_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    HANG_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    spec: JobSpec
    phase: JobPhase
    reason: str
    created_at_ms: int
    finished_at_ms: int
    rounds_committed: int
    model_version: int
    model_digest: bytes
    model_artifact: str
    optimizer_state_artifact: str
    optimizer: _ml_pb2.Optimizer
    result_json: str
    metrics_json: str
    accepted: int
    duplicates: int
    stale: int
    rejected: int
    mismatches: int
    compared: int
    task_ids: _containers.RepeatedScalarFieldContainer[str]
    revision: int
    ledger_hash: bytes
    has_model: bool
    principal: str
    gang_generation: int
    gang_user_failures: int
    gang_infrastructure_failures: int
    elements: ElementCounts
    combine: _ml_pb2.Combine
    quarantined_nodes: _containers.RepeatedScalarFieldContainer[str]
    rounds_by_deadline: int
    extensions: int
    last_round_times: RoundTimes
    total_round_times: RoundTimes
    stopped: bool
    lineage: _containers.RepeatedScalarFieldContainer[str]
    first_round: int
    kept_rounds: _containers.RepeatedScalarFieldContainer[int]
    within_tolerance: int
    largest_distance: float
    skipped: int
    pins: _containers.RepeatedCompositeFieldContainer[_types_pb2.Label]
    rounds_by_absence: int
    outputs: _containers.RepeatedScalarFieldContainer[str]
    faulty_nodes: _containers.RepeatedScalarFieldContainer[str]
    waiting_task: str
    status: str
    pins_shards: bool
    nondeterministic_operation: str
    platform_difference: str
    goodput: Goodput
    roles: _containers.RepeatedScalarFieldContainer[int]
    calls: ExecutorCalls
    hang: Hang
    def __init__(self, job_id: _Optional[str] = ..., spec: _Optional[_Union[JobSpec, _Mapping]] = ..., phase: _Optional[_Union[JobPhase, str]] = ..., reason: _Optional[str] = ..., created_at_ms: _Optional[int] = ..., finished_at_ms: _Optional[int] = ..., rounds_committed: _Optional[int] = ..., model_version: _Optional[int] = ..., model_digest: _Optional[bytes] = ..., model_artifact: _Optional[str] = ..., optimizer_state_artifact: _Optional[str] = ..., optimizer: _Optional[_Union[_ml_pb2.Optimizer, _Mapping]] = ..., result_json: _Optional[str] = ..., metrics_json: _Optional[str] = ..., accepted: _Optional[int] = ..., duplicates: _Optional[int] = ..., stale: _Optional[int] = ..., rejected: _Optional[int] = ..., mismatches: _Optional[int] = ..., compared: _Optional[int] = ..., task_ids: _Optional[_Iterable[str]] = ..., revision: _Optional[int] = ..., ledger_hash: _Optional[bytes] = ..., has_model: bool = ..., principal: _Optional[str] = ..., gang_generation: _Optional[int] = ..., gang_user_failures: _Optional[int] = ..., gang_infrastructure_failures: _Optional[int] = ..., elements: _Optional[_Union[ElementCounts, _Mapping]] = ..., combine: _Optional[_Union[_ml_pb2.Combine, _Mapping]] = ..., quarantined_nodes: _Optional[_Iterable[str]] = ..., rounds_by_deadline: _Optional[int] = ..., extensions: _Optional[int] = ..., last_round_times: _Optional[_Union[RoundTimes, _Mapping]] = ..., total_round_times: _Optional[_Union[RoundTimes, _Mapping]] = ..., stopped: bool = ..., lineage: _Optional[_Iterable[str]] = ..., first_round: _Optional[int] = ..., kept_rounds: _Optional[_Iterable[int]] = ..., within_tolerance: _Optional[int] = ..., largest_distance: _Optional[float] = ..., skipped: _Optional[int] = ..., pins: _Optional[_Iterable[_Union[_types_pb2.Label, _Mapping]]] = ..., rounds_by_absence: _Optional[int] = ..., outputs: _Optional[_Iterable[str]] = ..., faulty_nodes: _Optional[_Iterable[str]] = ..., waiting_task: _Optional[str] = ..., status: _Optional[str] = ..., pins_shards: bool = ..., nondeterministic_operation: _Optional[str] = ..., platform_difference: _Optional[str] = ..., goodput: _Optional[_Union[Goodput, _Mapping]] = ..., roles: _Optional[_Iterable[int]] = ..., calls: _Optional[_Union[ExecutorCalls, _Mapping]] = ..., hang: _Optional[_Union[Hang, _Mapping]] = ...) -> None: ...

class Hang(_message.Message):
    __slots__ = ("generation", "found_at_ms", "summary", "stacks", "restarted_generation", "restarted_at_ms", "restarts")
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    FOUND_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    STACKS_FIELD_NUMBER: _ClassVar[int]
    RESTARTED_GENERATION_FIELD_NUMBER: _ClassVar[int]
    RESTARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    generation: int
    found_at_ms: int
    summary: str
    stacks: str
    restarted_generation: int
    restarted_at_ms: int
    restarts: int
    def __init__(self, generation: _Optional[int] = ..., found_at_ms: _Optional[int] = ..., summary: _Optional[str] = ..., stacks: _Optional[str] = ..., restarted_generation: _Optional[int] = ..., restarted_at_ms: _Optional[int] = ..., restarts: _Optional[int] = ...) -> None: ...

class ExecutorCalls(_message.Message):
    __slots__ = ("executor", "waiting", "running", "finished", "failed", "exceptions", "listed_job")
    EXECUTOR_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    EXCEPTIONS_FIELD_NUMBER: _ClassVar[int]
    LISTED_JOB_FIELD_NUMBER: _ClassVar[int]
    executor: str
    waiting: int
    running: int
    finished: int
    failed: int
    exceptions: _containers.RepeatedCompositeFieldContainer[ExceptionCount]
    listed_job: str
    def __init__(self, executor: _Optional[str] = ..., waiting: _Optional[int] = ..., running: _Optional[int] = ..., finished: _Optional[int] = ..., failed: _Optional[int] = ..., exceptions: _Optional[_Iterable[_Union[ExceptionCount, _Mapping]]] = ..., listed_job: _Optional[str] = ...) -> None: ...

class ExceptionCount(_message.Message):
    __slots__ = ("text", "count")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    text: str
    count: int
    def __init__(self, text: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class RoundTimes(_message.Message):
    __slots__ = ("computing_ms", "sending_ms", "waiting_ms", "summing_ms", "storing_ms")
    COMPUTING_MS_FIELD_NUMBER: _ClassVar[int]
    SENDING_MS_FIELD_NUMBER: _ClassVar[int]
    WAITING_MS_FIELD_NUMBER: _ClassVar[int]
    SUMMING_MS_FIELD_NUMBER: _ClassVar[int]
    STORING_MS_FIELD_NUMBER: _ClassVar[int]
    computing_ms: int
    sending_ms: int
    waiting_ms: int
    summing_ms: int
    storing_ms: int
    def __init__(self, computing_ms: _Optional[int] = ..., sending_ms: _Optional[int] = ..., waiting_ms: _Optional[int] = ..., summing_ms: _Optional[int] = ..., storing_ms: _Optional[int] = ...) -> None: ...

class Goodput(_message.Message):
    __slots__ = ("computing_ms", "starting_ms", "waiting_ms", "syncing_ms", "repeating_ms", "steps", "updates", "advice")
    COMPUTING_MS_FIELD_NUMBER: _ClassVar[int]
    STARTING_MS_FIELD_NUMBER: _ClassVar[int]
    WAITING_MS_FIELD_NUMBER: _ClassVar[int]
    SYNCING_MS_FIELD_NUMBER: _ClassVar[int]
    REPEATING_MS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    UPDATES_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    computing_ms: int
    starting_ms: int
    waiting_ms: int
    syncing_ms: int
    repeating_ms: int
    steps: int
    updates: int
    advice: _containers.RepeatedCompositeFieldContainer[Advice]
    def __init__(self, computing_ms: _Optional[int] = ..., starting_ms: _Optional[int] = ..., waiting_ms: _Optional[int] = ..., syncing_ms: _Optional[int] = ..., repeating_ms: _Optional[int] = ..., steps: _Optional[int] = ..., updates: _Optional[int] = ..., advice: _Optional[_Iterable[_Union[Advice, _Mapping]]] = ...) -> None: ...

class Advice(_message.Message):
    __slots__ = ("setting", "text")
    SETTING_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    setting: str
    text: str
    def __init__(self, setting: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class ElementCounts(_message.Message):
    __slots__ = ("count", "waiting", "running", "completed", "failed")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    count: int
    waiting: int
    running: int
    completed: int
    failed: int
    def __init__(self, count: _Optional[int] = ..., waiting: _Optional[int] = ..., running: _Optional[int] = ..., completed: _Optional[int] = ..., failed: _Optional[int] = ...) -> None: ...

class ReadJobFileRequest(_message.Message):
    __slots__ = ("text", "folder", "settings", "files")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    FOLDER_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    text: str
    folder: str
    settings: _containers.RepeatedScalarFieldContainer[str]
    files: _containers.RepeatedCompositeFieldContainer[_types_pb2.Label]
    def __init__(self, text: _Optional[str] = ..., folder: _Optional[str] = ..., settings: _Optional[_Iterable[str]] = ..., files: _Optional[_Iterable[_Union[_types_pb2.Label, _Mapping]]] = ...) -> None: ...

class ReadJobFileResponse(_message.Message):
    __slots__ = ("mistake", "missing", "spec", "folder", "needed", "inputs", "has_schedule")
    MISTAKE_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    FOLDER_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    HAS_SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    mistake: str
    missing: _containers.RepeatedScalarFieldContainer[str]
    spec: JobSpec
    folder: str
    needed: _containers.RepeatedScalarFieldContainer[str]
    inputs: _containers.RepeatedScalarFieldContainer[str]
    has_schedule: bool
    def __init__(self, mistake: _Optional[str] = ..., missing: _Optional[_Iterable[str]] = ..., spec: _Optional[_Union[JobSpec, _Mapping]] = ..., folder: _Optional[str] = ..., needed: _Optional[_Iterable[str]] = ..., inputs: _Optional[_Iterable[str]] = ..., has_schedule: bool = ...) -> None: ...

class SubmitJobRequest(_message.Message):
    __slots__ = ("spec", "request_id", "fail_fast")
    SPEC_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    FAIL_FAST_FIELD_NUMBER: _ClassVar[int]
    spec: JobSpec
    request_id: str
    fail_fast: bool
    def __init__(self, spec: _Optional[_Union[JobSpec, _Mapping]] = ..., request_id: _Optional[str] = ..., fail_fast: bool = ...) -> None: ...

class SubmitJobResponse(_message.Message):
    __slots__ = ("job_id", "position", "existing")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    position: int
    existing: bool
    def __init__(self, job_id: _Optional[str] = ..., position: _Optional[int] = ..., existing: bool = ...) -> None: ...

class GetJobRequest(_message.Message):
    __slots__ = ("job_id", "consistency")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    consistency: _types_pb2.Consistency
    def __init__(self, job_id: _Optional[str] = ..., consistency: _Optional[_Union[_types_pb2.Consistency, str]] = ...) -> None: ...

class GetJobResponse(_message.Message):
    __slots__ = ("job", "found", "tasks", "read_position", "age_ms", "round", "checkpoints")
    JOB_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    READ_POSITION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    job: Job
    found: bool
    tasks: _containers.RepeatedCompositeFieldContainer[_types_pb2.Task]
    read_position: int
    age_ms: int
    round: OpenRound
    checkpoints: _types_pb2.CheckpointStatus
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ..., found: bool = ..., tasks: _Optional[_Iterable[_Union[_types_pb2.Task, _Mapping]]] = ..., read_position: _Optional[int] = ..., age_ms: _Optional[int] = ..., round: _Optional[_Union[OpenRound, _Mapping]] = ..., checkpoints: _Optional[_Union[_types_pb2.CheckpointStatus, _Mapping]] = ...) -> None: ...

class OpenRound(_message.Message):
    __slots__ = ("round", "since_ms", "first_model", "accepted", "quorum", "missing")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    FIRST_MODEL_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    round: int
    since_ms: int
    first_model: bool
    accepted: int
    quorum: int
    missing: _containers.RepeatedCompositeFieldContainer[MissingShard]
    def __init__(self, round: _Optional[int] = ..., since_ms: _Optional[int] = ..., first_model: bool = ..., accepted: _Optional[int] = ..., quorum: _Optional[int] = ..., missing: _Optional[_Iterable[_Union[MissingShard, _Mapping]]] = ...) -> None: ...

class MissingShard(_message.Message):
    __slots__ = ("shard", "task_id", "node_id", "node_status", "refusal")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_STATUS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    shard: int
    task_id: str
    node_id: str
    node_status: _types_pb2.NodeStatus
    refusal: str
    def __init__(self, shard: _Optional[int] = ..., task_id: _Optional[str] = ..., node_id: _Optional[str] = ..., node_status: _Optional[_Union[_types_pb2.NodeStatus, str]] = ..., refusal: _Optional[str] = ...) -> None: ...

class ListJobsRequest(_message.Message):
    __slots__ = ("consistency", "limit", "page_token", "newest_first", "with_waiting")
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    WITH_WAITING_FIELD_NUMBER: _ClassVar[int]
    consistency: _types_pb2.Consistency
    limit: int
    page_token: bytes
    newest_first: bool
    with_waiting: bool
    def __init__(self, consistency: _Optional[_Union[_types_pb2.Consistency, str]] = ..., limit: _Optional[int] = ..., page_token: _Optional[bytes] = ..., newest_first: bool = ..., with_waiting: bool = ...) -> None: ...

class ListJobsResponse(_message.Message):
    __slots__ = ("jobs", "next_page_token", "read_position", "age_ms")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_POSITION_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[Job]
    next_page_token: bytes
    read_position: int
    age_ms: int
    def __init__(self, jobs: _Optional[_Iterable[_Union[Job, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., read_position: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class CancelJobRequest(_message.Message):
    __slots__ = ("job_id", "request_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class CancelJobResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class StopJobRequest(_message.Message):
    __slots__ = ("job_id", "request_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class StopJobResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class ScaleJobRequest(_message.Message):
    __slots__ = ("job_id", "request_id", "trainers")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    TRAINERS_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    trainers: int
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ..., trainers: _Optional[int] = ...) -> None: ...

class ScaleJobResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class ResumeJobRequest(_message.Message):
    __slots__ = ("job_id", "request_id", "changes")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    changes: JobChanges
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ..., changes: _Optional[_Union[JobChanges, _Mapping]] = ...) -> None: ...

class JobChanges(_message.Message):
    __slots__ = ("rounds", "task_data", "task", "platform", "from_round", "unchanged_steps")
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    TASK_DATA_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FIELD_NUMBER: _ClassVar[int]
    FROM_ROUND_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_STEPS_FIELD_NUMBER: _ClassVar[int]
    rounds: int
    task_data: bytes
    task: _types_pb2.TaskSpec
    platform: str
    from_round: int
    unchanged_steps: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, rounds: _Optional[int] = ..., task_data: _Optional[bytes] = ..., task: _Optional[_Union[_types_pb2.TaskSpec, _Mapping]] = ..., platform: _Optional[str] = ..., from_round: _Optional[int] = ..., unchanged_steps: _Optional[_Iterable[str]] = ...) -> None: ...

class ResumeJobResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class RemoveJobRequest(_message.Message):
    __slots__ = ("job_id", "request_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RemoveJobResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RetryElementsRequest(_message.Message):
    __slots__ = ("job_id", "request_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    request_id: str
    def __init__(self, job_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RetryElementsResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class WatchJobRequest(_message.Message):
    __slots__ = ("job_id", "from_position")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_POSITION_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    from_position: int
    def __init__(self, job_id: _Optional[str] = ..., from_position: _Optional[int] = ...) -> None: ...

class WatchJobResponse(_message.Message):
    __slots__ = ("job", "position", "round", "compacted")
    JOB_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    COMPACTED_FIELD_NUMBER: _ClassVar[int]
    job: Job
    position: int
    round: RoundSummary
    compacted: bool
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ..., position: _Optional[int] = ..., round: _Optional[_Union[RoundSummary, _Mapping]] = ..., compacted: bool = ...) -> None: ...

class RoundSummary(_message.Message):
    __slots__ = ("round", "contributions", "metrics_json", "committed_at_ms", "sealed_by", "extensions")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    METRICS_JSON_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SEALED_BY_FIELD_NUMBER: _ClassVar[int]
    EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    round: int
    contributions: int
    metrics_json: str
    committed_at_ms: int
    sealed_by: str
    extensions: int
    def __init__(self, round: _Optional[int] = ..., contributions: _Optional[int] = ..., metrics_json: _Optional[str] = ..., committed_at_ms: _Optional[int] = ..., sealed_by: _Optional[str] = ..., extensions: _Optional[int] = ...) -> None: ...

class JobCurvesRequest(_message.Message):
    __slots__ = ("job_id", "from_round", "limit")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_ROUND_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    from_round: int
    limit: int
    def __init__(self, job_id: _Optional[str] = ..., from_round: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class JobCurvesResponse(_message.Message):
    __slots__ = ("rounds", "next_round")
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_ROUND_FIELD_NUMBER: _ClassVar[int]
    rounds: _containers.RepeatedCompositeFieldContainer[RoundSummary]
    next_round: int
    def __init__(self, rounds: _Optional[_Iterable[_Union[RoundSummary, _Mapping]]] = ..., next_round: _Optional[int] = ...) -> None: ...

class JobFailuresRequest(_message.Message):
    __slots__ = ("job_id",)
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    def __init__(self, job_id: _Optional[str] = ...) -> None: ...

class JobFailuresResponse(_message.Message):
    __slots__ = ("failures", "is_incomplete")
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    IS_INCOMPLETE_FIELD_NUMBER: _ClassVar[int]
    failures: _containers.RepeatedCompositeFieldContainer[JobFailure]
    is_incomplete: bool
    def __init__(self, failures: _Optional[_Iterable[_Union[JobFailure, _Mapping]]] = ..., is_incomplete: bool = ...) -> None: ...

class JobFailure(_message.Message):
    __slots__ = ("what", "at_ms", "task_id", "attempt", "node_id", "since_ms", "reason")
    WHAT_FIELD_NUMBER: _ClassVar[int]
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    what: str
    at_ms: int
    task_id: str
    attempt: int
    node_id: str
    since_ms: int
    reason: str
    def __init__(self, what: _Optional[str] = ..., at_ms: _Optional[int] = ..., task_id: _Optional[str] = ..., attempt: _Optional[int] = ..., node_id: _Optional[str] = ..., since_ms: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class AuditJobRequest(_message.Message):
    __slots__ = ("job_id", "with_contributions")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    WITH_CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    with_contributions: bool
    def __init__(self, job_id: _Optional[str] = ..., with_contributions: bool = ...) -> None: ...

class Contribution(_message.Message):
    __slots__ = ("round", "shard", "node_id", "task_id", "attempt", "digest", "weight", "artifact", "outcome", "reason", "platform_fingerprint")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    round: int
    shard: int
    node_id: str
    task_id: str
    attempt: int
    digest: bytes
    weight: float
    artifact: str
    outcome: str
    reason: str
    platform_fingerprint: bytes
    def __init__(self, round: _Optional[int] = ..., shard: _Optional[int] = ..., node_id: _Optional[str] = ..., task_id: _Optional[str] = ..., attempt: _Optional[int] = ..., digest: _Optional[bytes] = ..., weight: _Optional[float] = ..., artifact: _Optional[str] = ..., outcome: _Optional[str] = ..., reason: _Optional[str] = ..., platform_fingerprint: _Optional[bytes] = ...) -> None: ...

class AuditJobResponse(_message.Message):
    __slots__ = ("job_id", "phase", "rounds_committed", "expected", "accepted", "lost", "duplicated", "refused_duplicates", "stale", "rejected", "mismatches", "compared", "reproducible", "reproducible_reason", "model_digest", "model_version", "ledger_hash", "ledger_hash_verified", "verified_from_round", "contributions", "retained_from_round", "is_train_job", "rounds_by_deadline", "extensions", "shard_rounds", "rows", "lineage", "within_tolerance", "skipped", "environments", "rounds_by_absence", "created_at_ms", "kept_rounds", "findings")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    DUPLICATED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    MISMATCHES_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    REPRODUCIBLE_FIELD_NUMBER: _ClassVar[int]
    REPRODUCIBLE_REASON_FIELD_NUMBER: _ClassVar[int]
    MODEL_DIGEST_FIELD_NUMBER: _ClassVar[int]
    MODEL_VERSION_FIELD_NUMBER: _ClassVar[int]
    LEDGER_HASH_FIELD_NUMBER: _ClassVar[int]
    LEDGER_HASH_VERIFIED_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_FROM_ROUND_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    RETAINED_FROM_ROUND_FIELD_NUMBER: _ClassVar[int]
    IS_TRAIN_JOB_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_BY_DEADLINE_FIELD_NUMBER: _ClassVar[int]
    EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    SHARD_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    WITHIN_TOLERANCE_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    ENVIRONMENTS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_BY_ABSENCE_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    KEPT_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    FINDINGS_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    phase: JobPhase
    rounds_committed: int
    expected: int
    accepted: int
    lost: int
    duplicated: int
    refused_duplicates: int
    stale: int
    rejected: int
    mismatches: int
    compared: int
    reproducible: str
    reproducible_reason: str
    model_digest: bytes
    model_version: int
    ledger_hash: bytes
    ledger_hash_verified: bool
    verified_from_round: int
    contributions: _containers.RepeatedCompositeFieldContainer[Contribution]
    retained_from_round: int
    is_train_job: bool
    rounds_by_deadline: int
    extensions: int
    shard_rounds: _containers.RepeatedScalarFieldContainer[int]
    rows: RowAudit
    lineage: _containers.RepeatedScalarFieldContainer[str]
    within_tolerance: int
    skipped: int
    environments: _containers.RepeatedScalarFieldContainer[str]
    rounds_by_absence: int
    created_at_ms: int
    kept_rounds: _containers.RepeatedScalarFieldContainer[int]
    findings: _containers.RepeatedCompositeFieldContainer[Finding]
    def __init__(self, job_id: _Optional[str] = ..., phase: _Optional[_Union[JobPhase, str]] = ..., rounds_committed: _Optional[int] = ..., expected: _Optional[int] = ..., accepted: _Optional[int] = ..., lost: _Optional[int] = ..., duplicated: _Optional[int] = ..., refused_duplicates: _Optional[int] = ..., stale: _Optional[int] = ..., rejected: _Optional[int] = ..., mismatches: _Optional[int] = ..., compared: _Optional[int] = ..., reproducible: _Optional[str] = ..., reproducible_reason: _Optional[str] = ..., model_digest: _Optional[bytes] = ..., model_version: _Optional[int] = ..., ledger_hash: _Optional[bytes] = ..., ledger_hash_verified: bool = ..., verified_from_round: _Optional[int] = ..., contributions: _Optional[_Iterable[_Union[Contribution, _Mapping]]] = ..., retained_from_round: _Optional[int] = ..., is_train_job: bool = ..., rounds_by_deadline: _Optional[int] = ..., extensions: _Optional[int] = ..., shard_rounds: _Optional[_Iterable[int]] = ..., rows: _Optional[_Union[RowAudit, _Mapping]] = ..., lineage: _Optional[_Iterable[str]] = ..., within_tolerance: _Optional[int] = ..., skipped: _Optional[int] = ..., environments: _Optional[_Iterable[str]] = ..., rounds_by_absence: _Optional[int] = ..., created_at_ms: _Optional[int] = ..., kept_rounds: _Optional[_Iterable[int]] = ..., findings: _Optional[_Iterable[_Union[Finding, _Mapping]]] = ...) -> None: ...

class Finding(_message.Message):
    __slots__ = ("kind", "round", "text", "node_id", "is_in_model")
    KIND_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    IS_IN_MODEL_FIELD_NUMBER: _ClassVar[int]
    kind: FindingKind
    round: int
    text: str
    node_id: str
    is_in_model: bool
    def __init__(self, kind: _Optional[_Union[FindingKind, str]] = ..., round: _Optional[int] = ..., text: _Optional[str] = ..., node_id: _Optional[str] = ..., is_in_model: bool = ...) -> None: ...

class JobLedgerRequest(_message.Message):
    __slots__ = ("job_id", "from_round")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_ROUND_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    from_round: int
    def __init__(self, job_id: _Optional[str] = ..., from_round: _Optional[int] = ...) -> None: ...

class JobLedgerResponse(_message.Message):
    __slots__ = ("rounds", "artifact", "end_round")
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    END_ROUND_FIELD_NUMBER: _ClassVar[int]
    rounds: _containers.RepeatedCompositeFieldContainer[LedgerRound]
    artifact: str
    end_round: int
    def __init__(self, rounds: _Optional[_Iterable[_Union[LedgerRound, _Mapping]]] = ..., artifact: _Optional[str] = ..., end_round: _Optional[int] = ...) -> None: ...

class LedgerRounds(_message.Message):
    __slots__ = ("rounds",)
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    rounds: _containers.RepeatedCompositeFieldContainer[LedgerRound]
    def __init__(self, rounds: _Optional[_Iterable[_Union[LedgerRound, _Mapping]]] = ...) -> None: ...

class LedgerRound(_message.Message):
    __slots__ = ("round", "job_id", "job_created_at_ms", "model_blake3", "bundle_digest", "optimizer", "combine", "entries", "expected", "update_digest", "chain_hash", "is_migrated")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    JOB_CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    COMBINE_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    UPDATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    CHAIN_HASH_FIELD_NUMBER: _ClassVar[int]
    IS_MIGRATED_FIELD_NUMBER: _ClassVar[int]
    round: int
    job_id: str
    job_created_at_ms: int
    model_blake3: bytes
    bundle_digest: bytes
    optimizer: _ml_pb2.Optimizer
    combine: _ml_pb2.Combine
    entries: _containers.RepeatedCompositeFieldContainer[LedgerEntry]
    expected: int
    update_digest: bytes
    chain_hash: bytes
    is_migrated: bool
    def __init__(self, round: _Optional[int] = ..., job_id: _Optional[str] = ..., job_created_at_ms: _Optional[int] = ..., model_blake3: _Optional[bytes] = ..., bundle_digest: _Optional[bytes] = ..., optimizer: _Optional[_Union[_ml_pb2.Optimizer, _Mapping]] = ..., combine: _Optional[_Union[_ml_pb2.Combine, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[LedgerEntry, _Mapping]]] = ..., expected: _Optional[int] = ..., update_digest: _Optional[bytes] = ..., chain_hash: _Optional[bytes] = ..., is_migrated: bool = ...) -> None: ...

class LedgerEntry(_message.Message):
    __slots__ = ("shard", "node_id", "digest", "weight_bits", "rows", "loss", "norm", "batches")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_BITS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    NORM_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    shard: int
    node_id: str
    digest: bytes
    weight_bits: int
    rows: _types_pb2.RowSpan
    loss: str
    norm: float
    batches: _types_pb2.BatchSpan
    def __init__(self, shard: _Optional[int] = ..., node_id: _Optional[str] = ..., digest: _Optional[bytes] = ..., weight_bits: _Optional[int] = ..., rows: _Optional[_Union[_types_pb2.RowSpan, _Mapping]] = ..., loss: _Optional[str] = ..., norm: _Optional[float] = ..., batches: _Optional[_Union[_types_pb2.BatchSpan, _Mapping]] = ...) -> None: ...

class RowAudit(_message.Message):
    __slots__ = ("total", "epochs", "fault")
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    EPOCHS_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    total: int
    epochs: _containers.RepeatedCompositeFieldContainer[EpochRows]
    fault: str
    def __init__(self, total: _Optional[int] = ..., epochs: _Optional[_Iterable[_Union[EpochRows, _Mapping]]] = ..., fault: _Optional[str] = ...) -> None: ...

class EpochRows(_message.Message):
    __slots__ = ("first", "last", "used")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    used: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ..., used: _Optional[int] = ...) -> None: ...

class JobReplayRequest(_message.Message):
    __slots__ = ("job_id", "round", "shard")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    round: int
    shard: int
    def __init__(self, job_id: _Optional[str] = ..., round: _Optional[int] = ..., shard: _Optional[int] = ...) -> None: ...

class JobReplayResponse(_message.Message):
    __slots__ = ("steps", "shard_state_artifact", "platform_fingerprint", "sketch", "nearest_rounds")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    SHARD_STATE_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    SKETCH_FIELD_NUMBER: _ClassVar[int]
    NEAREST_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[_ml_pb2.ShardStep]
    shard_state_artifact: str
    platform_fingerprint: bytes
    sketch: bytes
    nearest_rounds: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, steps: _Optional[_Iterable[_Union[_ml_pb2.ShardStep, _Mapping]]] = ..., shard_state_artifact: _Optional[str] = ..., platform_fingerprint: _Optional[bytes] = ..., sketch: _Optional[bytes] = ..., nearest_rounds: _Optional[_Iterable[int]] = ...) -> None: ...

class RecomputeRoundRequest(_message.Message):
    __slots__ = ("job_id", "round")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    round: int
    def __init__(self, job_id: _Optional[str] = ..., round: _Optional[int] = ...) -> None: ...

class RecomputeRoundResponse(_message.Message):
    __slots__ = ("round", "node_id", "contributions", "model_digest", "model_blake3", "update_digest", "ledger_model_blake3", "ledger_update_digest")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    MODEL_DIGEST_FIELD_NUMBER: _ClassVar[int]
    MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    UPDATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    LEDGER_MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    LEDGER_UPDATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    round: int
    node_id: int
    contributions: int
    model_digest: bytes
    model_blake3: bytes
    update_digest: bytes
    ledger_model_blake3: bytes
    ledger_update_digest: bytes
    def __init__(self, round: _Optional[int] = ..., node_id: _Optional[int] = ..., contributions: _Optional[int] = ..., model_digest: _Optional[bytes] = ..., model_blake3: _Optional[bytes] = ..., update_digest: _Optional[bytes] = ..., ledger_model_blake3: _Optional[bytes] = ..., ledger_update_digest: _Optional[bytes] = ...) -> None: ...
