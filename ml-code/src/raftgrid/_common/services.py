"""gRPC stubs, made from the descriptors of services.

Generated stubs would do the same with thousands of lines.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass


@dataclass(frozen=True)
class Service:
    """The service `name` of a generated module."""

    module: ModuleType
    name: str

    @property
    def full_name(self) -> str:
        return self.module.DESCRIPTOR.services_by_name[self.name].full_name

    def methods(self) -> Iterator[tuple[str, str, Any, Any]]:
        """Yields each method's name, kind (such as `unary_stream`), request class and response
        class."""
        for method in self.module.DESCRIPTOR.services_by_name[self.name].methods:
            kind = "_".join(
                "stream" if side else "unary"
                for side in (method.client_streaming, method.server_streaming)
            )
            yield (
                method.name,
                kind,
                GetMessageClass(method.input_type),
                GetMessageClass(method.output_type),
            )

    def stub(self, channel: grpc.Channel) -> Any:
        """Returns an object that has a callable for each method."""
        calls = {
            name: getattr(channel, kind)(
                f"/{self.full_name}/{name}", request.SerializeToString, response.FromString
            )
            for name, kind, request, response in self.methods()
        }
        return SimpleNamespace(**calls)
