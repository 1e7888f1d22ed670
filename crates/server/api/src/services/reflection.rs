//! grpc.reflection.v1alpha: lets tools such as grpcurl list the services and read their
//! descriptors.

use std::sync::Arc;

use futures::{SinkExt, TryStreamExt};
use grpcio::{
    DuplexSink, MethodType, RequestStream, RpcContext, RpcStatusCode, ServiceBuilder, WriteFlags,
};
use protobuf::Message;
use protobuf::descriptor::{FileDescriptorProto, FileDescriptorSet};
use raftgrid_proto::v1::{
    ErrorResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionRequest_oneof_message_request as Asked, ServerReflectionResponse,
    ServerReflectionResponse_oneof_message_response as Answered, ServiceResponse,
};
use raftgrid_rpc::methods::{REFLECTION, at};

use crate::access::{unauthenticated_share, wait_for_reflection};
use crate::context::Context;
use crate::shared::Core;

/// A file of `proto/`.
struct File {
    descriptor: FileDescriptorProto,
    encoded: Vec<u8>,
}

/// The descriptors are built in; if they can't be decoded, there are none.
fn files() -> Vec<File> {
    let set = FileDescriptorSet::parse_from_bytes(raftgrid_proto::DESCRIPTORS).unwrap_or_default();
    let encode = |descriptor: FileDescriptorProto| {
        Some(File { encoded: descriptor.write_to_bytes().ok()?, descriptor })
    };
    set.file.into_iter().filter_map(encode).collect()
}

pub(crate) fn service(core: Arc<Core>) -> grpcio::Service {
    let files = Arc::new(files());
    let method =
        at::<ServerReflectionRequest, ServerReflectionResponse>(MethodType::Duplex, REFLECTION);
    let handler = move |ctx: RpcContext<'_>,
                        mut requests: RequestStream<ServerReflectionRequest>,
                        mut sink: DuplexSink<ServerReflectionResponse>| {
        let core = core.clone();
        let files = files.clone();
        let share = unauthenticated_share(&core, &Context::from_rpc(&core.connections, &ctx));
        let admitted = share.and_then(|share| Ok((share, core.reflections.admit()?)));
        ctx.spawn(async move {
            let _admitted = match admitted {
                Ok(admitted) => admitted,
                Err(failure) => {
                    let _ = sink.fail(core.status_of(failure)).await;
                    return;
                }
            };
            while let Ok(Some(request)) = requests.try_next().await {
                wait_for_reflection(&core).await;
                if sink.send((answer(&files, request), WriteFlags::default())).await.is_err() {
                    return;
                }
            }
            let _ = sink.close().await;
        });
    };
    ServiceBuilder::new().add_duplex_streaming_handler(&method, handler).build()
}

fn answer(files: &[File], request: ServerReflectionRequest) -> ServerReflectionResponse {
    let answered = match &request.message_request {
        Some(Asked::list_services(_)) => Answered::list_services_response(services(files)),
        Some(Asked::file_by_filename(name)) => with_imports(
            files,
            files.iter().find(|file| file.descriptor.get_name() == name.as_str()),
        ),
        Some(Asked::file_containing_symbol(symbol)) => {
            with_imports(files, files.iter().find(|file| declares(&file.descriptor, symbol)))
        }
        Some(Asked::file_containing_extension(_))
        | Some(Asked::all_extension_numbers_of_type(_))
        | None => failure(RpcStatusCode::NOT_FOUND, "this server has no extensions"),
    };
    ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request).into(),
        message_response: Some(answered),
        ..ServerReflectionResponse::default()
    }
}

fn failure(code: RpcStatusCode, message: &str) -> Answered {
    let error = ErrorResponse {
        error_code: code.into(),
        error_message: message.to_owned(),
        ..Default::default()
    };
    Answered::error_response(error)
}

fn full_name(file: &FileDescriptorProto, name: &str) -> String {
    match file.get_package() {
        "" => name.to_owned(),
        package => format!("{package}.{name}"),
    }
}

fn services(files: &[File]) -> ListServiceResponse {
    let files = files.iter().map(|file| &file.descriptor);
    let names =
        files.flat_map(|file| file.get_service().iter().map(|one| full_name(file, one.get_name())));
    let mut list = ListServiceResponse::new();
    list.set_service(
        names.map(|name| ServiceResponse { name, ..ServiceResponse::default() }).collect(),
    );
    list
}

/// Whether the file declares the symbol: a service, a method, a message or an enum.
fn declares(file: &FileDescriptorProto, symbol: &str) -> bool {
    let services = file.get_service().iter().any(|service| {
        let name = full_name(file, service.get_name());
        symbol == name
            || service
                .get_method()
                .iter()
                .any(|method| symbol == format!("{name}.{}", method.get_name()))
    });
    let messages = file.get_message_type().iter().map(|message| message.get_name());
    let enums = file.get_enum_type().iter().map(|one| one.get_name());
    services || messages.chain(enums).any(|name| symbol == full_name(file, name))
}

/// Returns the file, followed by everything it imports.
fn with_imports(files: &[File], found: Option<&File>) -> Answered {
    let Some(found) = found else {
        return failure(RpcStatusCode::NOT_FOUND, "this server doesn't declare the symbol or file");
    };
    let mut wanted = vec![found];
    let mut next = 0;
    while let Some(file) = wanted.get(next).copied() {
        next += 1;
        for name in file.descriptor.get_dependency() {
            let is_it = |other: &&File| other.descriptor.get_name() == name.as_str();
            if !wanted.iter().any(is_it) {
                wanted.extend(files.iter().find(is_it));
            }
        }
    }
    let mut response = FileDescriptorResponse::new();
    response.set_file_descriptor_proto(wanted.iter().map(|file| file.encoded.clone()).collect());
    Answered::file_descriptor_response(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_of_all_packages_are_listed_and_a_symbol_includes_its_imports() {
        let files = files();
        let names: Vec<String> = services(&files).service.into_iter().map(|one| one.name).collect();
        for name in ["raftgrid.v1.JobService", "raftpb.TaskService", "api.MLWorkerService"] {
            assert!(names.iter().any(|have| have == name), "{name} in {names:?}");
        }
        let found =
            files.iter().find(|file| declares(&file.descriptor, "raftgrid.v1.JobService.Submit"));
        let Answered::file_descriptor_response(answer) = with_imports(&files, found) else {
            panic!("not found")
        };
        let parsed = |bytes: &Vec<u8>| {
            FileDescriptorProto::parse_from_bytes(bytes)
                .expect("encoded here")
                .get_name()
                .to_owned()
        };
        let sent: Vec<String> = answer.file_descriptor_proto.iter().map(parsed).collect();
        assert_eq!(sent[0], "raftgrid/v1/job.proto");
        assert!(sent.contains(&"raftgrid/v1/types.proto".to_owned()), "{sent:?}");
        assert!(matches!(with_imports(&files, None), Answered::error_response(_)));
    }
}
