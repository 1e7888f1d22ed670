"""Reads and writes artifacts of the cluster. A broken download continues at another replica.

Chunks are small, because the link may be slow and a replica waits only so long for each one.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import IO, Any

import google_crc32c
import grpc

from .._common.digests import UNKNOWN, Digests, Verifier
from .._common.limits import CORRUPT_ATTEMPTS_MAX, STREAM_BYTES_PER_S_MIN, STREAM_TIMEOUT_S
from .._common.progress import Progress
from .._common.services import Service
from .._generated import artifact_pb2
from .._generated.wire_limits import CHUNK_BYTES, PAGE_ROWS_MAX
from .._tensors.tensor_file import File
from ..errors import AccessDenied, RaftgridError, Refused, TransferError, Unavailable
from .control_plane import Client, request_id

_ARTIFACTS = Service(artifact_pb2, "ArtifactService")
_REFUSALS = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION)


class NameTaken(RaftgridError):
    """The name belongs to an artifact with other content."""


class _Corrupt(Exception):
    """A chunk or a whole artifact isn't what was announced."""


def put(client: Client, name: str, data: bytes | File, kind: str, job_id: str = "") -> str:
    """Stores an artifact, and returns its id when it is durable. The name can be empty.
    The state of a shard names the job with which it is deleted.

    Raises NameTaken, Unavailable, and RaftgridError if a replica refuses it.
    """
    file = data if isinstance(data, File) else File([data])
    return _put(client, name, file, kind, job_id=job_id).artifact_id


def put_version(client: Client, name: str, file: File, kind: str) -> int:
    """Like `put`, but adds a version if the name exists. Returns the version."""
    return _put(client, name, file, kind, versioned=True).version


def _put(
    client: Client, name: str, file: File, kind: str, **fields: Any
) -> artifact_pb2.PutArtifactResponse:
    first: dict[str, Any] = dict(
        fields,
        name=name,
        kind=kind,
        total_bytes=len(file),
        digest=file.sha256(),
        request_id=request_id(),
    )

    def chunks() -> Iterator[Any]:
        progress = Progress(f"uploading {name or kind}")
        for number, part in enumerate(file.chunks(CHUNK_BYTES) if len(file) else [b""]):
            offset = number * CHUNK_BYTES
            more = {} if number else first
            yield artifact_pb2.PutArtifactChunk(
                data=part, offset=offset, crc32c=google_crc32c.value(part), **more
            )
            progress.set(offset + len(part), len(file))

    timeout_s = _timeout_s(len(file))
    try:
        return client.stream(
            _ARTIFACTS, "Put", lambda send, left_s: send(chunks(), timeout=left_s), timeout_s
        )
    except grpc.RpcError as error:
        if error.code() == grpc.StatusCode.ALREADY_EXISTS:
            raise NameTaken(error.details()) from error
        raise _failed("store", name, error) from error


def is_taken(client: Client, name: str) -> bool:
    """Returns whether an artifact of any group has this name. Raises Unavailable."""
    try:
        return bool(_stat(client, name).found)
    except AccessDenied as denied:
        cause = denied.__cause__
        if isinstance(cause, grpc.RpcError) and cause.code() == grpc.StatusCode.PERMISSION_DENIED:
            return True
        raise


def digest_of(client: Client, artifact: str) -> bytes:
    """Returns the SHA-256 of an artifact, or b"" if it doesn't exist. Raises Unavailable."""
    return bytes(_stat(client, artifact).artifact.digest)


def names(client: Client, prefix: str) -> list[str]:
    """Returns the names that begin with `prefix`. It reads the list of all artifacts."""
    found: list[str] = []
    request = artifact_pb2.ListArtifactsRequest(limit=PAGE_ROWS_MAX)
    while True:
        page = client.call(_ARTIFACTS, "List", request)
        found += [
            it.name
            for artifact in page.artifacts
            for it in artifact.versions
            if it.name.startswith(prefix)
        ]
        if not page.next_page_token:
            return found
        request.page_token = page.next_page_token


def delete(client: Client, artifact: str) -> None:
    """Deletes an artifact, unless it doesn't exist or is in use. Raises Unavailable, and
    RaftgridError if a replica refuses it."""
    try:
        client.call(
            _ARTIFACTS,
            "Delete",
            artifact_pb2.DeleteArtifactRequest(artifact=artifact, request_id=request_id()),
        )
    except grpc.RpcError as error:
        if error.code() not in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.FAILED_PRECONDITION):
            raise _failed("delete", artifact, error) from error


def get(client: Client, artifact: str, expected: Digests = UNKNOWN) -> bytes | None:
    """Returns the bytes of an artifact, or None if it doesn't exist.

    artifact: an id, a name, or `JOB/model@latest`.
    expected: the hashes that the caller knows. Those that the replica announces are checked, too.

    Raises TransferError, Unavailable, and RaftgridError if a replica refuses the call.
    """
    target = io.BytesIO()
    return target.getvalue() if get_into(client, artifact, target, expected) else None


def get_into(client: Client, artifact: str, target: IO[bytes], expected: Digests = UNKNOWN) -> bool:
    """Like `get`, but replaces the content of a file. Returns False if the artifact doesn't
    exist."""
    corrupt = 0
    download = _Download(artifact, expected, target)
    while True:
        left_bytes = download.left_bytes()
        try:
            # The first chunk can take long too, because the replica decodes or derives all bytes
            # first.
            size_bytes = (
                _stat(client, artifact).artifact.total_bytes if left_bytes is None else left_bytes
            )
            client.stream(_ARTIFACTS, "Get", download.receive, _timeout_s(size_bytes))
            download.finish()
            return True
        except _Corrupt as error:
            corrupt += 1
            if corrupt >= CORRUPT_ATTEMPTS_MAX:
                raise TransferError(
                    f"failed to get artifact {artifact!r} {corrupt} times: {error}"
                ) from error
            download = _Download(artifact, expected, target)
        except Unavailable:
            if download.left_bytes() == left_bytes:
                raise  # nothing was received before the timeout
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.NOT_FOUND:
                return False
            raise _failed("get", artifact, error) from error


class _Download:
    """The received part of an artifact. Several attempts continue it."""

    def __init__(self, artifact: str, expected: Digests, target: IO[bytes]) -> None:
        self._artifact = artifact
        self._expected = expected
        self._total_bytes: int | None = None
        self._target = target
        self._received = 0
        self._verifier = Verifier()
        self._progress = Progress(f"downloading artifact {artifact}")
        target.seek(0)
        target.truncate()

    def receive(self, get: Any, timeout_s: float) -> None:
        """Does one attempt, which starts after the last byte received."""
        request = artifact_pb2.GetArtifactRequest(artifact=self._artifact, offset=self._received)
        stream = get(request, timeout=timeout_s)
        try:
            for chunk in stream:
                self._take(chunk)
        finally:
            stream.cancel()

    def left_bytes(self) -> int | None:
        """Returns how many bytes are missing, or None before the first chunk."""
        return None if self._total_bytes is None else self._total_bytes - self._received

    def _take(self, chunk: Any) -> None:
        if self._total_bytes is None:
            self._total_bytes = int(chunk.total_bytes)
            self._verifier = Verifier(self._expected, Digests(chunk.digest, chunk.blake3))
            # The next attempt asks for the id, because the name may then belong to another
            # artifact.
            self._artifact = chunk.artifact_id or self._artifact
        if chunk.offset != self._received or google_crc32c.value(chunk.data) != chunk.crc32c:
            raise _Corrupt(
                f"the chunk at offset {chunk.offset} is corrupt, or {self._received} was expected"
            )
        if self._received + len(chunk.data) > self._total_bytes:
            raise _Corrupt(f"more than the announced {self._total_bytes} bytes")
        self._target.write(chunk.data)
        self._verifier.update(chunk.data)
        self._received += len(chunk.data)
        self._progress.set(self._received, self._total_bytes)

    def finish(self) -> None:
        """Raises _Corrupt unless the target has the whole artifact."""
        if self._received != self._total_bytes:
            raise _Corrupt(f"{self._received} bytes instead of {self._total_bytes or 0}")
        if (mismatch := self._verifier.mismatch()) is not None:
            raise _Corrupt(mismatch)
        self._target.flush()


def _stat(client: Client, artifact: str) -> Any:
    return client.call(_ARTIFACTS, "Stat", artifact_pb2.StatArtifactRequest(artifact=artifact))


def _failed(verb: str, artifact: str, error: grpc.RpcError) -> RaftgridError:
    kind = Refused if error.code() in _REFUSALS else RaftgridError
    return kind(f"failed to {verb} artifact {artifact!r}: {error.code().name}: {error.details()}")


def _timeout_s(size_bytes: int) -> float:
    return STREAM_TIMEOUT_S + size_bytes / STREAM_BYTES_PER_S_MIN
