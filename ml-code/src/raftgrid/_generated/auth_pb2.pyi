from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AccessRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[AccessRole]
    ROLE_READER: _ClassVar[AccessRole]
    ROLE_SUBMITTER: _ClassVar[AccessRole]
    ROLE_OPERATOR: _ClassVar[AccessRole]
    ROLE_ADMIN: _ClassVar[AccessRole]
    ROLE_WORKER: _ClassVar[AccessRole]
    ROLE_TASK: _ClassVar[AccessRole]
    ROLE_INVITATION: _ClassVar[AccessRole]

class ProofKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PROOF_NONE: _ClassVar[ProofKind]
    PROOF_LOCAL_USER: _ClassVar[ProofKind]
    PROOF_HOST_TOKEN: _ClassVar[ProofKind]
    PROOF_TOKEN: _ClassVar[ProofKind]
    PROOF_JWT: _ClassVar[ProofKind]
ROLE_UNSPECIFIED: AccessRole
ROLE_READER: AccessRole
ROLE_SUBMITTER: AccessRole
ROLE_OPERATOR: AccessRole
ROLE_ADMIN: AccessRole
ROLE_WORKER: AccessRole
ROLE_TASK: AccessRole
ROLE_INVITATION: AccessRole
PROOF_NONE: ProofKind
PROOF_LOCAL_USER: ProofKind
PROOF_HOST_TOKEN: ProofKind
PROOF_TOKEN: ProofKind
PROOF_JWT: ProofKind

class CallerIdentity(_message.Message):
    __slots__ = ("principal", "role", "proof", "token_id", "expires_ms", "node_id", "task_id", "lease_epoch")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    principal: str
    role: AccessRole
    proof: ProofKind
    token_id: str
    expires_ms: int
    node_id: str
    task_id: str
    lease_epoch: int
    def __init__(self, principal: _Optional[str] = ..., role: _Optional[_Union[AccessRole, str]] = ..., proof: _Optional[_Union[ProofKind, str]] = ..., token_id: _Optional[str] = ..., expires_ms: _Optional[int] = ..., node_id: _Optional[str] = ..., task_id: _Optional[str] = ..., lease_epoch: _Optional[int] = ...) -> None: ...

class TokenInfo(_message.Message):
    __slots__ = ("token_id", "principal", "role", "node_id", "created_by", "created_ms", "expires_ms", "uses_left", "groups")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    USES_LEFT_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    token_id: str
    principal: str
    role: AccessRole
    node_id: str
    created_by: str
    created_ms: int
    expires_ms: int
    uses_left: int
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, token_id: _Optional[str] = ..., principal: _Optional[str] = ..., role: _Optional[_Union[AccessRole, str]] = ..., node_id: _Optional[str] = ..., created_by: _Optional[str] = ..., created_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ..., uses_left: _Optional[int] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class WhoamiRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoamiResponse(_message.Message):
    __slots__ = ("identity",)
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    identity: CallerIdentity
    def __init__(self, identity: _Optional[_Union[CallerIdentity, _Mapping]] = ...) -> None: ...

class CreateTokenRequest(_message.Message):
    __slots__ = ("token_sha256", "principal", "role", "ttl_ms", "uses", "request_id", "groups")
    TOKEN_SHA256_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    USES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    token_sha256: bytes
    principal: str
    role: AccessRole
    ttl_ms: int
    uses: int
    request_id: str
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, token_sha256: _Optional[bytes] = ..., principal: _Optional[str] = ..., role: _Optional[_Union[AccessRole, str]] = ..., ttl_ms: _Optional[int] = ..., uses: _Optional[int] = ..., request_id: _Optional[str] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class CreateTokenResponse(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: TokenInfo
    def __init__(self, token: _Optional[_Union[TokenInfo, _Mapping]] = ...) -> None: ...

class ListTokensRequest(_message.Message):
    __slots__ = ("page_token",)
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_token: bytes
    def __init__(self, page_token: _Optional[bytes] = ...) -> None: ...

class ListTokensResponse(_message.Message):
    __slots__ = ("tokens", "next_page_token")
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedCompositeFieldContainer[TokenInfo]
    next_page_token: bytes
    def __init__(self, tokens: _Optional[_Iterable[_Union[TokenInfo, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class RevokeTokenRequest(_message.Message):
    __slots__ = ("token_id", "request_id")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    token_id: str
    request_id: str
    def __init__(self, token_id: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RevokeTokenResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("node_id", "token_sha256", "request_id")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_SHA256_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    token_sha256: bytes
    request_id: str
    def __init__(self, node_id: _Optional[str] = ..., token_sha256: _Optional[bytes] = ..., request_id: _Optional[str] = ...) -> None: ...

class JoinResponse(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: TokenInfo
    def __init__(self, token: _Optional[_Union[TokenInfo, _Mapping]] = ...) -> None: ...

class GroupResources(_message.Message):
    __slots__ = ("open_tasks", "key_bytes", "artifact_bytes", "spec_bytes", "record_bytes", "schedules", "leases")
    OPEN_TASKS_FIELD_NUMBER: _ClassVar[int]
    KEY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARTIFACT_BYTES_FIELD_NUMBER: _ClassVar[int]
    SPEC_BYTES_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    open_tasks: int
    key_bytes: int
    artifact_bytes: int
    spec_bytes: int
    record_bytes: int
    schedules: int
    leases: int
    def __init__(self, open_tasks: _Optional[int] = ..., key_bytes: _Optional[int] = ..., artifact_bytes: _Optional[int] = ..., spec_bytes: _Optional[int] = ..., record_bytes: _Optional[int] = ..., schedules: _Optional[int] = ..., leases: _Optional[int] = ...) -> None: ...

class GroupInfo(_message.Message):
    __slots__ = ("group", "quota", "usage", "limits")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    group: str
    quota: GroupResources
    usage: GroupResources
    limits: GroupResources
    def __init__(self, group: _Optional[str] = ..., quota: _Optional[_Union[GroupResources, _Mapping]] = ..., usage: _Optional[_Union[GroupResources, _Mapping]] = ..., limits: _Optional[_Union[GroupResources, _Mapping]] = ...) -> None: ...

class SetQuotaRequest(_message.Message):
    __slots__ = ("group", "quota")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    group: str
    quota: GroupResources
    def __init__(self, group: _Optional[str] = ..., quota: _Optional[_Union[GroupResources, _Mapping]] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ("group",)
    GROUP_FIELD_NUMBER: _ClassVar[int]
    group: GroupInfo
    def __init__(self, group: _Optional[_Union[GroupInfo, _Mapping]] = ...) -> None: ...

class ListGroupsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListGroupsResponse(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[GroupInfo]
    def __init__(self, groups: _Optional[_Iterable[_Union[GroupInfo, _Mapping]]] = ...) -> None: ...

class GetUsageRequest(_message.Message):
    __slots__ = ("days",)
    DAYS_FIELD_NUMBER: _ClassVar[int]
    days: int
    def __init__(self, days: _Optional[int] = ...) -> None: ...

class GetUsageResponse(_message.Message):
    __slots__ = ("groups", "since_ms")
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[GroupUsage]
    since_ms: int
    def __init__(self, groups: _Optional[_Iterable[_Union[GroupUsage, _Mapping]]] = ..., since_ms: _Optional[int] = ...) -> None: ...

class GroupUsage(_message.Message):
    __slots__ = ("group", "task_ms", "cpu_reserved_ms", "cpu_used_ms", "gpu_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TASK_MS_FIELD_NUMBER: _ClassVar[int]
    CPU_RESERVED_MS_FIELD_NUMBER: _ClassVar[int]
    CPU_USED_MS_FIELD_NUMBER: _ClassVar[int]
    GPU_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    task_ms: int
    cpu_reserved_ms: int
    cpu_used_ms: int
    gpu_ms: int
    def __init__(self, group: _Optional[str] = ..., task_ms: _Optional[int] = ..., cpu_reserved_ms: _Optional[int] = ..., cpu_used_ms: _Optional[int] = ..., gpu_ms: _Optional[int] = ...) -> None: ...
