from raftgrid._generated import ml_pb2 as _ml_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HelloRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HelloResponse(_message.Message):
    __slots__ = ("job_id", "task_id", "attempt", "num_shards", "rounds", "seed", "config_json", "init_task", "node_id", "optimizer", "outputs")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NUM_SHARDS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    CONFIG_JSON_FIELD_NUMBER: _ClassVar[int]
    INIT_TASK_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZER_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    task_id: str
    attempt: int
    num_shards: int
    rounds: int
    seed: int
    config_json: str
    init_task: bool
    node_id: str
    optimizer: _ml_pb2.Optimizer
    outputs: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, job_id: _Optional[str] = ..., task_id: _Optional[str] = ..., attempt: _Optional[int] = ..., num_shards: _Optional[int] = ..., rounds: _Optional[int] = ..., seed: _Optional[int] = ..., config_json: _Optional[str] = ..., init_task: bool = ..., node_id: _Optional[str] = ..., optimizer: _Optional[_Union[_ml_pb2.Optimizer, _Mapping]] = ..., outputs: _Optional[_Iterable[str]] = ...) -> None: ...

class SetResultRequest(_message.Message):
    __slots__ = ("result_json",)
    RESULT_JSON_FIELD_NUMBER: _ClassVar[int]
    result_json: str
    def __init__(self, result_json: _Optional[str] = ...) -> None: ...

class SetResultResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ShouldStopRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ShouldStopResponse(_message.Message):
    __slots__ = ("stop", "reason")
    STOP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    stop: bool
    reason: str
    def __init__(self, stop: bool = ..., reason: _Optional[str] = ...) -> None: ...

class StatePart(_message.Message):
    __slots__ = ("id", "total_bytes", "data", "location", "start", "length", "is_final", "blake3")
    ID_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    id: _ml_pb2.StateId
    total_bytes: int
    data: bytes
    location: str
    start: int
    length: int
    is_final: bool
    blake3: bytes
    def __init__(self, id: _Optional[_Union[_ml_pb2.StateId, _Mapping]] = ..., total_bytes: _Optional[int] = ..., data: _Optional[bytes] = ..., location: _Optional[str] = ..., start: _Optional[int] = ..., length: _Optional[int] = ..., is_final: bool = ..., blake3: _Optional[bytes] = ...) -> None: ...

class KeepStateResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AwaitStateRequest(_message.Message):
    __slots__ = ("shard", "is_final")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    shard: int
    is_final: bool
    def __init__(self, shard: _Optional[int] = ..., is_final: bool = ...) -> None: ...

class AwaitStateResponse(_message.Message):
    __slots__ = ("artifact",)
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    artifact: str
    def __init__(self, artifact: _Optional[str] = ...) -> None: ...
