from raftgrid._generated import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ModelPart(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PART_MODEL: _ClassVar[ModelPart]
    PART_UPDATE: _ClassVar[ModelPart]
    PART_OPTIMIZER_STATE: _ClassVar[ModelPart]
    PART_UPDATE_SLICES: _ClassVar[ModelPart]

class AckOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ACK_ACCEPTED: _ClassVar[AckOutcome]
    ACK_DUPLICATE: _ClassVar[AckOutcome]
    ACK_STALE: _ClassVar[AckOutcome]
    ACK_REJECTED: _ClassVar[AckOutcome]
    ACK_MISMATCH: _ClassVar[AckOutcome]
    ACK_OFFERED: _ClassVar[AckOutcome]
PART_MODEL: ModelPart
PART_UPDATE: ModelPart
PART_OPTIMIZER_STATE: ModelPart
PART_UPDATE_SLICES: ModelPart
ACK_ACCEPTED: AckOutcome
ACK_DUPLICATE: AckOutcome
ACK_STALE: AckOutcome
ACK_REJECTED: AckOutcome
ACK_MISMATCH: AckOutcome
ACK_OFFERED: AckOutcome

class ModelRequest(_message.Message):
    __slots__ = ("job_id", "task_id", "lease_epoch", "version", "offset", "version_given", "part")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    VERSION_GIVEN_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    lease_epoch: int
    version: int
    offset: int
    version_given: bool
    part: ModelPart
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., version: _Optional[int] = ..., offset: _Optional[int] = ..., version_given: bool = ..., part: _Optional[_Union[ModelPart, str]] = ...) -> None: ...

class ModelChunk(_message.Message):
    __slots__ = ("chunk_id", "data", "offset", "crc32c", "version", "total_bytes", "digest", "blake3", "model_id", "model_blake3", "optimizer", "base_model_id", "update_digest")
    CHUNK_ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    MODEL_ID_FIELD_NUMBER: _ClassVar[int]
    MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    BASE_MODEL_ID_FIELD_NUMBER: _ClassVar[int]
    UPDATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    chunk_id: int
    data: bytes
    offset: int
    crc32c: int
    version: int
    total_bytes: int
    digest: bytes
    blake3: bytes
    model_id: bytes
    model_blake3: bytes
    optimizer: Optimizer
    base_model_id: bytes
    update_digest: bytes
    def __init__(self, chunk_id: _Optional[int] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., crc32c: _Optional[int] = ..., version: _Optional[int] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., blake3: _Optional[bytes] = ..., model_id: _Optional[bytes] = ..., model_blake3: _Optional[bytes] = ..., optimizer: _Optional[_Union[Optimizer, _Mapping]] = ..., base_model_id: _Optional[bytes] = ..., update_digest: _Optional[bytes] = ...) -> None: ...

class GradientChunk(_message.Message):
    __slots__ = ("job_id", "worker_id", "data", "round", "shard", "task_id", "lease_epoch", "offset", "crc32c", "total_bytes", "digest", "blake3", "model_blake3", "weight", "metrics_json", "shard_state_artifact", "platform_fingerprint", "no_data", "rows", "replayed_rounds", "compute_ms", "sync_message", "sketch", "skipped", "repeated_ms", "state_holder", "batches", "needs_main", "delay", "state_blake3", "raw", "offered_digest")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    METRICS_JSON_FIELD_NUMBER: _ClassVar[int]
    SHARD_STATE_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    NO_DATA_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    COMPUTE_MS_FIELD_NUMBER: _ClassVar[int]
    SYNC_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SKETCH_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    REPEATED_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_HOLDER_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    NEEDS_MAIN_FIELD_NUMBER: _ClassVar[int]
    DELAY_FIELD_NUMBER: _ClassVar[int]
    STATE_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    OFFERED_DIGEST_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    worker_id: str
    data: bytes
    round: int
    shard: int
    task_id: str
    lease_epoch: int
    offset: int
    crc32c: int
    total_bytes: int
    digest: bytes
    blake3: bytes
    model_blake3: bytes
    weight: float
    metrics_json: bytes
    shard_state_artifact: str
    platform_fingerprint: bytes
    no_data: bool
    rows: _types_pb2.RowSpan
    replayed_rounds: int
    compute_ms: int
    sync_message: bytes
    sketch: bytes
    skipped: bool
    repeated_ms: int
    state_holder: SlicePort
    batches: _types_pb2.BatchSpan
    needs_main: bool
    delay: int
    state_blake3: bytes
    raw: RawGradient
    offered_digest: bytes
    def __init__(self, job_id: _Optional[str] = ..., worker_id: _Optional[str] = ..., data: _Optional[bytes] = ..., round: _Optional[int] = ..., shard: _Optional[int] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., offset: _Optional[int] = ..., crc32c: _Optional[int] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., blake3: _Optional[bytes] = ..., model_blake3: _Optional[bytes] = ..., weight: _Optional[float] = ..., metrics_json: _Optional[bytes] = ..., shard_state_artifact: _Optional[str] = ..., platform_fingerprint: _Optional[bytes] = ..., no_data: bool = ..., rows: _Optional[_Union[_types_pb2.RowSpan, _Mapping]] = ..., replayed_rounds: _Optional[int] = ..., compute_ms: _Optional[int] = ..., sync_message: _Optional[bytes] = ..., sketch: _Optional[bytes] = ..., skipped: bool = ..., repeated_ms: _Optional[int] = ..., state_holder: _Optional[_Union[SlicePort, _Mapping]] = ..., batches: _Optional[_Union[_types_pb2.BatchSpan, _Mapping]] = ..., needs_main: bool = ..., delay: _Optional[int] = ..., state_blake3: _Optional[bytes] = ..., raw: _Optional[_Union[RawGradient, _Mapping]] = ..., offered_digest: _Optional[bytes] = ...) -> None: ...

class OfferGradientRequest(_message.Message):
    __slots__ = ("gradient", "holder")
    GRADIENT_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    gradient: GradientChunk
    holder: SlicePort
    def __init__(self, gradient: _Optional[_Union[GradientChunk, _Mapping]] = ..., holder: _Optional[_Union[SlicePort, _Mapping]] = ...) -> None: ...

class CompareGradientRequest(_message.Message):
    __slots__ = ("job_id", "task_id", "lease_epoch", "round", "shard", "blake3", "sketch", "platform_fingerprint")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    SKETCH_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    lease_epoch: int
    round: int
    shard: int
    blake3: bytes
    sketch: bytes
    platform_fingerprint: bytes
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., round: _Optional[int] = ..., shard: _Optional[int] = ..., blake3: _Optional[bytes] = ..., sketch: _Optional[bytes] = ..., platform_fingerprint: _Optional[bytes] = ...) -> None: ...

class CommitStateRequest(_message.Message):
    __slots__ = ("job_id", "task_id", "lease_epoch", "id", "artifact", "is_final")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    lease_epoch: int
    id: StateId
    artifact: str
    is_final: bool
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., id: _Optional[_Union[StateId, _Mapping]] = ..., artifact: _Optional[str] = ..., is_final: bool = ...) -> None: ...

class RawGradient(_message.Message):
    __slots__ = ("bits", "is_subtracted", "is_replay")
    BITS_FIELD_NUMBER: _ClassVar[int]
    IS_SUBTRACTED_FIELD_NUMBER: _ClassVar[int]
    IS_REPLAY_FIELD_NUMBER: _ClassVar[int]
    bits: int
    is_subtracted: bool
    is_replay: bool
    def __init__(self, bits: _Optional[int] = ..., is_subtracted: bool = ..., is_replay: bool = ...) -> None: ...

class SlicePort(_message.Message):
    __slots__ = ("address", "certificate", "token")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    address: str
    certificate: str
    token: str
    def __init__(self, address: _Optional[str] = ..., certificate: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ("success", "outcome", "reason", "position", "resume_offset", "failure", "digest", "ledger_head", "is_repetition")
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    RESUME_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    LEDGER_HEAD_FIELD_NUMBER: _ClassVar[int]
    IS_REPETITION_FIELD_NUMBER: _ClassVar[int]
    success: bool
    outcome: AckOutcome
    reason: str
    position: int
    resume_offset: int
    failure: _types_pb2.FailureReason
    digest: bytes
    ledger_head: LedgerHead
    is_repetition: bool
    def __init__(self, success: bool = ..., outcome: _Optional[_Union[AckOutcome, str]] = ..., reason: _Optional[str] = ..., position: _Optional[int] = ..., resume_offset: _Optional[int] = ..., failure: _Optional[_Union[_types_pb2.FailureReason, str]] = ..., digest: _Optional[bytes] = ..., ledger_head: _Optional[_Union[LedgerHead, _Mapping]] = ..., is_repetition: bool = ...) -> None: ...

class LedgerHead(_message.Message):
    __slots__ = ("job_created_at_ms", "rounds", "hash")
    JOB_CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    job_created_at_ms: int
    rounds: int
    hash: bytes
    def __init__(self, job_created_at_ms: _Optional[int] = ..., rounds: _Optional[int] = ..., hash: _Optional[bytes] = ...) -> None: ...

class Optimizer(_message.Message):
    __slots__ = ("algorithm", "learning_rate", "momentum", "nesterov", "weight_decay", "beta1", "beta2", "epsilon", "schedule", "update_bits")
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    LEARNING_RATE_FIELD_NUMBER: _ClassVar[int]
    MOMENTUM_FIELD_NUMBER: _ClassVar[int]
    NESTEROV_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_DECAY_FIELD_NUMBER: _ClassVar[int]
    BETA1_FIELD_NUMBER: _ClassVar[int]
    BETA2_FIELD_NUMBER: _ClassVar[int]
    EPSILON_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_BITS_FIELD_NUMBER: _ClassVar[int]
    algorithm: str
    learning_rate: float
    momentum: float
    nesterov: bool
    weight_decay: float
    beta1: float
    beta2: float
    epsilon: float
    schedule: LearningRateSchedule
    update_bits: int
    def __init__(self, algorithm: _Optional[str] = ..., learning_rate: _Optional[float] = ..., momentum: _Optional[float] = ..., nesterov: bool = ..., weight_decay: _Optional[float] = ..., beta1: _Optional[float] = ..., beta2: _Optional[float] = ..., epsilon: _Optional[float] = ..., schedule: _Optional[_Union[LearningRateSchedule, _Mapping]] = ..., update_bits: _Optional[int] = ...) -> None: ...

class LearningRateSchedule(_message.Message):
    __slots__ = ("kind", "warmup_rounds", "decay_rounds", "final_factor", "step_rounds", "step_factor")
    KIND_FIELD_NUMBER: _ClassVar[int]
    WARMUP_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    DECAY_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    FINAL_FACTOR_FIELD_NUMBER: _ClassVar[int]
    STEP_ROUNDS_FIELD_NUMBER: _ClassVar[int]
    STEP_FACTOR_FIELD_NUMBER: _ClassVar[int]
    kind: str
    warmup_rounds: int
    decay_rounds: int
    final_factor: float
    step_rounds: int
    step_factor: float
    def __init__(self, kind: _Optional[str] = ..., warmup_rounds: _Optional[int] = ..., decay_rounds: _Optional[int] = ..., final_factor: _Optional[float] = ..., step_rounds: _Optional[int] = ..., step_factor: _Optional[float] = ...) -> None: ...

class Combine(_message.Message):
    __slots__ = ("strategy", "trim_fraction", "clip_norm")
    STRATEGY_FIELD_NUMBER: _ClassVar[int]
    TRIM_FRACTION_FIELD_NUMBER: _ClassVar[int]
    CLIP_NORM_FIELD_NUMBER: _ClassVar[int]
    strategy: str
    trim_fraction: float
    clip_norm: float
    def __init__(self, strategy: _Optional[str] = ..., trim_fraction: _Optional[float] = ..., clip_norm: _Optional[float] = ...) -> None: ...

class InitModelChunk(_message.Message):
    __slots__ = ("job_id", "task_id", "lease_epoch", "data", "offset", "crc32c", "total_bytes", "digest", "optimizer", "platform_fingerprint", "combine", "pins_shards", "offered_digest")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    PLATFORM_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    COMBINE_FIELD_NUMBER: _ClassVar[int]
    PINS_SHARDS_FIELD_NUMBER: _ClassVar[int]
    OFFERED_DIGEST_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    lease_epoch: int
    data: bytes
    offset: int
    crc32c: int
    total_bytes: int
    digest: bytes
    optimizer: Optimizer
    platform_fingerprint: bytes
    combine: Combine
    pins_shards: bool
    offered_digest: bytes
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., crc32c: _Optional[int] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., optimizer: _Optional[_Union[Optimizer, _Mapping]] = ..., platform_fingerprint: _Optional[bytes] = ..., combine: _Optional[_Union[Combine, _Mapping]] = ..., pins_shards: bool = ..., offered_digest: _Optional[bytes] = ...) -> None: ...

class ShardStep(_message.Message):
    __slots__ = ("round", "shard", "num_shards", "seed", "model_id", "model_blake3", "shard_state_artifact", "rows", "previous_digest", "previous_round", "replay", "gradient_digest", "sync_messages", "has_moved", "has_same_program", "held_state", "held_state_blake3", "state_holder", "donor", "early_updates", "is_elastic")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NUM_SHARDS_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    MODEL_ID_FIELD_NUMBER: _ClassVar[int]
    MODEL_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    SHARD_STATE_ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_ROUND_FIELD_NUMBER: _ClassVar[int]
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    GRADIENT_DIGEST_FIELD_NUMBER: _ClassVar[int]
    SYNC_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    HAS_MOVED_FIELD_NUMBER: _ClassVar[int]
    HAS_SAME_PROGRAM_FIELD_NUMBER: _ClassVar[int]
    HELD_STATE_FIELD_NUMBER: _ClassVar[int]
    HELD_STATE_BLAKE3_FIELD_NUMBER: _ClassVar[int]
    STATE_HOLDER_FIELD_NUMBER: _ClassVar[int]
    DONOR_FIELD_NUMBER: _ClassVar[int]
    EARLY_UPDATES_FIELD_NUMBER: _ClassVar[int]
    IS_ELASTIC_FIELD_NUMBER: _ClassVar[int]
    round: int
    shard: int
    num_shards: int
    seed: int
    model_id: bytes
    model_blake3: bytes
    shard_state_artifact: str
    rows: _types_pb2.RowSpan
    previous_digest: bytes
    previous_round: int
    replay: _containers.RepeatedCompositeFieldContainer[ShardStep]
    gradient_digest: bytes
    sync_messages: _containers.RepeatedScalarFieldContainer[bytes]
    has_moved: bool
    has_same_program: bool
    held_state: StateId
    held_state_blake3: bytes
    state_holder: SlicePort
    donor: ShardStep
    early_updates: int
    is_elastic: bool
    def __init__(self, round: _Optional[int] = ..., shard: _Optional[int] = ..., num_shards: _Optional[int] = ..., seed: _Optional[int] = ..., model_id: _Optional[bytes] = ..., model_blake3: _Optional[bytes] = ..., shard_state_artifact: _Optional[str] = ..., rows: _Optional[_Union[_types_pb2.RowSpan, _Mapping]] = ..., previous_digest: _Optional[bytes] = ..., previous_round: _Optional[int] = ..., replay: _Optional[_Iterable[_Union[ShardStep, _Mapping]]] = ..., gradient_digest: _Optional[bytes] = ..., sync_messages: _Optional[_Iterable[bytes]] = ..., has_moved: bool = ..., has_same_program: bool = ..., held_state: _Optional[_Union[StateId, _Mapping]] = ..., held_state_blake3: _Optional[bytes] = ..., state_holder: _Optional[_Union[SlicePort, _Mapping]] = ..., donor: _Optional[_Union[ShardStep, _Mapping]] = ..., early_updates: _Optional[int] = ..., is_elastic: bool = ...) -> None: ...

class StateId(_message.Message):
    __slots__ = ("shard", "next_round", "digest", "epoch")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NEXT_ROUND_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    shard: int
    next_round: int
    digest: bytes
    epoch: int
    def __init__(self, shard: _Optional[int] = ..., next_round: _Optional[int] = ..., digest: _Optional[bytes] = ..., epoch: _Optional[int] = ...) -> None: ...

class GetStateRequest(_message.Message):
    __slots__ = ("id", "offset")
    ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    id: StateId
    offset: int
    def __init__(self, id: _Optional[_Union[StateId, _Mapping]] = ..., offset: _Optional[int] = ...) -> None: ...

class StateChunk(_message.Message):
    __slots__ = ("total_bytes", "data", "is_expected", "blake3")
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IS_EXPECTED_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    total_bytes: int
    data: bytes
    is_expected: bool
    blake3: bytes
    def __init__(self, total_bytes: _Optional[int] = ..., data: _Optional[bytes] = ..., is_expected: bool = ..., blake3: _Optional[bytes] = ...) -> None: ...

class NextShardsRequest(_message.Message):
    __slots__ = ("job_id", "task_id", "lease_epoch", "wait_ms", "stop", "problem", "awaits_pace", "distrusts_state")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    AWAITS_PACE_FIELD_NUMBER: _ClassVar[int]
    DISTRUSTS_STATE_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    lease_epoch: int
    wait_ms: int
    stop: bool
    problem: ScriptProblem
    awaits_pace: bool
    distrusts_state: bool
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., wait_ms: _Optional[int] = ..., stop: bool = ..., problem: _Optional[_Union[ScriptProblem, _Mapping]] = ..., awaits_pace: bool = ..., distrusts_state: bool = ...) -> None: ...

class AwaitPaceRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "round", "wait_ms")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    round: int
    wait_ms: int
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., round: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class AwaitPaceResponse(_message.Message):
    __slots__ = ("pace", "is_round_over")
    PACE_FIELD_NUMBER: _ClassVar[int]
    IS_ROUND_OVER_FIELD_NUMBER: _ClassVar[int]
    pace: bytes
    is_round_over: bool
    def __init__(self, pace: _Optional[bytes] = ..., is_round_over: bool = ...) -> None: ...

class StopTrainingRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ...) -> None: ...

class StopTrainingResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReportProblemRequest(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "problem")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    problem: ScriptProblem
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., problem: _Optional[_Union[ScriptProblem, _Mapping]] = ...) -> None: ...

class ReportProblemResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ScriptProblem(_message.Message):
    __slots__ = ("refusal", "nondeterministic_operation")
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    NONDETERMINISTIC_OPERATION_FIELD_NUMBER: _ClassVar[int]
    refusal: str
    nondeterministic_operation: str
    def __init__(self, refusal: _Optional[str] = ..., nondeterministic_operation: _Optional[str] = ...) -> None: ...

class NextShardsResponse(_message.Message):
    __slots__ = ("steps", "finished", "phase", "rounds", "rounds_committed", "model_version", "has_model", "may_offer", "step_after_end", "pins_shards", "must_restart")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    MODEL_VERSION_FIELD_NUMBER: _ClassVar[int]
    HAS_MODEL_FIELD_NUMBER: _ClassVar[int]
    MAY_OFFER_FIELD_NUMBER: _ClassVar[int]
    STEP_AFTER_END_FIELD_NUMBER: _ClassVar[int]
    PINS_SHARDS_FIELD_NUMBER: _ClassVar[int]
    MUST_RESTART_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[ShardStep]
    finished: bool
    phase: str
    rounds: int
    rounds_committed: int
    model_version: int
    has_model: bool
    may_offer: bool
    step_after_end: ShardStep
    pins_shards: bool
    must_restart: bool
    def __init__(self, steps: _Optional[_Iterable[_Union[ShardStep, _Mapping]]] = ..., finished: bool = ..., phase: _Optional[str] = ..., rounds: _Optional[int] = ..., rounds_committed: _Optional[int] = ..., model_version: _Optional[int] = ..., has_model: bool = ..., may_offer: bool = ..., step_after_end: _Optional[_Union[ShardStep, _Mapping]] = ..., pins_shards: bool = ..., must_restart: bool = ...) -> None: ...
