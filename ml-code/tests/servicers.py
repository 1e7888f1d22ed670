"""Lets a plain object serve gRPC calls."""

import grpc


def add_servicer(server, service, servicer):
    """Serves those methods of a `Service` that `servicer` has. The others answer UNIMPLEMENTED."""
    handlers = {
        name: getattr(grpc, f"{kind}_rpc_method_handler")(
            getattr(servicer, name), request.FromString, response.SerializeToString
        )
        for name, kind, request, response in service.methods()
        if hasattr(servicer, name)
    }
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler(service.full_name, handlers)]
    )
