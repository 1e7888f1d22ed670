from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HoldPurpose(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HOLD_OUTPUTS: _ClassVar[HoldPurpose]
    HOLD_STATES: _ClassVar[HoldPurpose]
    HOLD_CHECKPOINTS: _ClassVar[HoldPurpose]
HOLD_OUTPUTS: HoldPurpose
HOLD_STATES: HoldPurpose
HOLD_CHECKPOINTS: HoldPurpose

class PutArtifactChunk(_message.Message):
    __slots__ = ("name", "total_bytes", "digest", "data", "offset", "crc32c", "request_id", "kind", "versioned", "keep", "job_id", "blake3", "chunk")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    VERSIONED_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    name: str
    total_bytes: int
    digest: bytes
    data: bytes
    offset: int
    crc32c: int
    request_id: str
    kind: str
    versioned: bool
    keep: int
    job_id: str
    blake3: bytes
    chunk: ChunkUse
    def __init__(self, name: _Optional[str] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., crc32c: _Optional[int] = ..., request_id: _Optional[str] = ..., kind: _Optional[str] = ..., versioned: bool = ..., keep: _Optional[int] = ..., job_id: _Optional[str] = ..., blake3: _Optional[bytes] = ..., chunk: _Optional[_Union[ChunkUse, _Mapping]] = ...) -> None: ...

class ChunkUse(_message.Message):
    __slots__ = ("holder", "references", "is_root", "is_private")
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    REFERENCES_FIELD_NUMBER: _ClassVar[int]
    IS_ROOT_FIELD_NUMBER: _ClassVar[int]
    IS_PRIVATE_FIELD_NUMBER: _ClassVar[int]
    holder: Holder
    references: _containers.RepeatedScalarFieldContainer[int]
    is_root: bool
    is_private: bool
    def __init__(self, holder: _Optional[_Union[Holder, _Mapping]] = ..., references: _Optional[_Iterable[int]] = ..., is_root: bool = ..., is_private: bool = ...) -> None: ...

class Holder(_message.Message):
    __slots__ = ("task_id", "lease_epoch", "purpose")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PURPOSE_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    lease_epoch: int
    purpose: HoldPurpose
    def __init__(self, task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ..., purpose: _Optional[_Union[HoldPurpose, str]] = ...) -> None: ...

class PutArtifactResponse(_message.Message):
    __slots__ = ("artifact_id", "digest", "existing", "version")
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    artifact_id: str
    digest: bytes
    existing: bool
    version: int
    def __init__(self, artifact_id: _Optional[str] = ..., digest: _Optional[bytes] = ..., existing: bool = ..., version: _Optional[int] = ...) -> None: ...

class GetArtifactRequest(_message.Message):
    __slots__ = ("artifact", "offset", "raw")
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    artifact: str
    offset: int
    raw: bool
    def __init__(self, artifact: _Optional[str] = ..., offset: _Optional[int] = ..., raw: bool = ...) -> None: ...

class ArtifactChunk(_message.Message):
    __slots__ = ("data", "offset", "crc32c", "total_bytes", "digest", "blake3", "artifact_id")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    crc32c: int
    total_bytes: int
    digest: bytes
    blake3: bytes
    artifact_id: str
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., crc32c: _Optional[int] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., blake3: _Optional[bytes] = ..., artifact_id: _Optional[str] = ...) -> None: ...

class StatArtifactRequest(_message.Message):
    __slots__ = ("artifact",)
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    artifact: str
    def __init__(self, artifact: _Optional[str] = ...) -> None: ...

class ArtifactInfo(_message.Message):
    __slots__ = ("artifact_id", "name", "kind", "total_bytes", "digest", "blake3", "holders", "state", "versions", "principal", "key", "derived", "tree_bytes", "is_tree", "is_private")
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BLAKE3_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    DERIVED_FIELD_NUMBER: _ClassVar[int]
    TREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_TREE_FIELD_NUMBER: _ClassVar[int]
    IS_PRIVATE_FIELD_NUMBER: _ClassVar[int]
    artifact_id: str
    name: str
    kind: str
    total_bytes: int
    digest: bytes
    blake3: bytes
    holders: _containers.RepeatedScalarFieldContainer[int]
    state: str
    versions: _containers.RepeatedCompositeFieldContainer[ArtifactVersion]
    principal: str
    key: str
    derived: bool
    tree_bytes: int
    is_tree: bool
    is_private: bool
    def __init__(self, artifact_id: _Optional[str] = ..., name: _Optional[str] = ..., kind: _Optional[str] = ..., total_bytes: _Optional[int] = ..., digest: _Optional[bytes] = ..., blake3: _Optional[bytes] = ..., holders: _Optional[_Iterable[int]] = ..., state: _Optional[str] = ..., versions: _Optional[_Iterable[_Union[ArtifactVersion, _Mapping]]] = ..., principal: _Optional[str] = ..., key: _Optional[str] = ..., derived: bool = ..., tree_bytes: _Optional[int] = ..., is_tree: bool = ..., is_private: bool = ...) -> None: ...

class ArtifactVersion(_message.Message):
    __slots__ = ("name", "version", "created_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: int
    created_ms: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., created_ms: _Optional[int] = ...) -> None: ...

class StatArtifactResponse(_message.Message):
    __slots__ = ("artifact", "found")
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    artifact: ArtifactInfo
    found: bool
    def __init__(self, artifact: _Optional[_Union[ArtifactInfo, _Mapping]] = ..., found: bool = ...) -> None: ...

class DeleteArtifactRequest(_message.Message):
    __slots__ = ("artifact", "request_id", "all")
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    artifact: str
    request_id: str
    all: bool
    def __init__(self, artifact: _Optional[str] = ..., request_id: _Optional[str] = ..., all: bool = ...) -> None: ...

class DeleteArtifactResponse(_message.Message):
    __slots__ = ("artifact_id", "versions")
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    artifact_id: str
    versions: int
    def __init__(self, artifact_id: _Optional[str] = ..., versions: _Optional[int] = ...) -> None: ...

class NameArtifactRequest(_message.Message):
    __slots__ = ("artifact", "name", "keep", "request_id")
    ARTIFACT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    artifact: str
    name: str
    keep: int
    request_id: str
    def __init__(self, artifact: _Optional[str] = ..., name: _Optional[str] = ..., keep: _Optional[int] = ..., request_id: _Optional[str] = ...) -> None: ...

class NameArtifactResponse(_message.Message):
    __slots__ = ("artifact_id", "version", "existing")
    ARTIFACT_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    artifact_id: str
    version: int
    existing: bool
    def __init__(self, artifact_id: _Optional[str] = ..., version: _Optional[int] = ..., existing: bool = ...) -> None: ...

class ShareArtifact(_message.Message):
    __slots__ = ("name", "add", "remove")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    name: str
    add: _containers.RepeatedScalarFieldContainer[str]
    remove: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., add: _Optional[_Iterable[str]] = ..., remove: _Optional[_Iterable[str]] = ...) -> None: ...

class ShareArtifactResponse(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, groups: _Optional[_Iterable[str]] = ...) -> None: ...

class ListArtifactsRequest(_message.Message):
    __slots__ = ("page_token", "limit", "name", "usage", "newest_first")
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    page_token: bytes
    limit: int
    name: str
    usage: bool
    newest_first: bool
    def __init__(self, page_token: _Optional[bytes] = ..., limit: _Optional[int] = ..., name: _Optional[str] = ..., usage: bool = ..., newest_first: bool = ...) -> None: ...

class ListArtifactsResponse(_message.Message):
    __slots__ = ("artifacts", "next_page_token", "usage")
    ARTIFACTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    artifacts: _containers.RepeatedCompositeFieldContainer[ArtifactInfo]
    next_page_token: bytes
    usage: _containers.RepeatedCompositeFieldContainer[ArtifactUsage]
    def __init__(self, artifacts: _Optional[_Iterable[_Union[ArtifactInfo, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., usage: _Optional[_Iterable[_Union[ArtifactUsage, _Mapping]]] = ...) -> None: ...

class ArtifactUsage(_message.Message):
    __slots__ = ("principal", "node_id", "bytes", "artifacts", "bytes_max")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    ARTIFACTS_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    principal: str
    node_id: int
    bytes: int
    artifacts: int
    bytes_max: int
    def __init__(self, principal: _Optional[str] = ..., node_id: _Optional[int] = ..., bytes: _Optional[int] = ..., artifacts: _Optional[int] = ..., bytes_max: _Optional[int] = ...) -> None: ...
