//! Declares methods without generated stubs.

use grpcio::{Marshaller, Method, MethodType};
use protobuf::Message;

const fn marshaller<T: Message>() -> Marshaller<T> {
    Marshaller { ser: grpcio::pb_ser, de: grpcio::pb_de }
}

/// Returns a method with these message types at this path.
pub const fn at<Req: Message, Resp: Message>(
    ty: MethodType,
    name: &'static str,
) -> Method<Req, Resp> {
    Method { ty, name, req_mar: marshaller(), resp_mar: marshaller() }
}
