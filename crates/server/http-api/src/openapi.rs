//! Describes the methods as OpenAPI 3.1, with the comments of `proto/`.

use std::sync::LazyLock;

use prost_reflect::{EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use raftgrid_rpc::rule::role_name;
use serde_json::{Map, Value, json};

use crate::body::{EVENTS, JSON, JSON_LINES};
use crate::methods::{METHODS, Method};

const ERROR: &str = "Error";

/// Returns JSON.
pub(crate) fn description() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
    TEXT.as_str()
}

fn document() -> Value {
    let mut schemas = Schemas::default();
    let paths: Map<String, Value> = METHODS
        .iter()
        .map(|(path, method)| (path.clone(), json!({"post": operation(method, &mut schemas)})))
        .collect();
    let text = json!({"type": "string"});
    let error =
        json!({"type": "object", "properties": {"code": text, "message": text, "reason": text}});
    schemas.0.insert(ERROR.to_owned(), error);
    json!({
        "openapi": "3.1.0",
        "info": {"title": "raftgrid", "version": env!("CARGO_PKG_VERSION")},
        "security": [{"token": []}, {}],
        "paths": paths,
        "components": {
            "schemas": schemas.0,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

fn operation(method: &Method, schemas: &mut Schemas) -> Value {
    let descriptor = &method.descriptor;
    let service = descriptor.parent_service().name();
    let role = role_name(method.need.weakest_role());
    let description = format!(
        "{}\n\nNeeds the role {role}.",
        comment(&descriptor.parent_file(), descriptor.path())
    );
    let (request_type, request) = match descriptor.is_client_streaming() {
        true => (JSON_LINES, "One message on each line."),
        false => (JSON, "One message."),
    };
    let (response_type, response) = match descriptor.is_server_streaming() {
        true => (EVENTS, "One message in each event. The last event is `end` or `error`."),
        false => (JSON, "One message."),
    };
    let content = |description: &str, content_type: &str, schema: Value| {
        json!({
            "description": description,
            "content": {content_type: {"schema": schema}},
        })
    };
    let request = content(request, request_type, schemas.message(&descriptor.input()));
    let response = content(response, response_type, schemas.message(&descriptor.output()));
    let failure = content("The call failed.", JSON, reference(ERROR));
    json!({
        "operationId": format!("{service}_{}", descriptor.name()),
        "tags": [service],
        "description": description.trim_start(),
        "x-role": role,
        "requestBody": request,
        "responses": {"200": response, "default": failure},
    })
}

/// The schemas of messages and enums, by name. Each method adds what its result refers to.
#[derive(Default)]
struct Schemas(Map<String, Value>);

impl Schemas {
    fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = short(message.full_name());
        if !self.0.contains_key(name) {
            // The message may contain itself.
            self.0.insert(name.to_owned(), Value::Null);
            let properties: Map<String, Value> = message
                .fields()
                .map(|field| (field.json_name().to_owned(), self.field(&field)))
                .collect();
            let schema = json!({"type": "object", "properties": properties});
            self.0.insert(
                name.to_owned(),
                described(schema, comment(&message.parent_file(), message.path())),
            );
        }
        reference(name)
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) -> Value {
        let name = short(enumeration.full_name());
        let values: Vec<String> =
            enumeration.values().map(|value| value.name().to_owned()).collect();
        let schema = json!({"type": "string", "enum": values});
        self.0.insert(
            name.to_owned(),
            described(schema, comment(&enumeration.parent_file(), enumeration.path())),
        );
        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({
                    "type": "object",
                    "additionalProperties": self.value(entry.map_entry_value_field().kind()),
                })
            }
            kind if field.is_list() => json!({"type": "array", "items": self.value(kind)}),
            kind => self.value(kind),
        };
        described(schema, comment(&field.parent_file(), field.path()))
    }

    fn value(&mut self, kind: Kind) -> Value {
        let (name, format) = match kind {
            Kind::Message(message) => return self.message(&message),
            Kind::Enum(enumeration) => return self.enumeration(&enumeration),
            Kind::Bool => return json!({"type": "boolean"}),
            Kind::String => return json!({"type": "string"}),
            Kind::Bytes => ("string", "byte"),
            Kind::Float => ("number", "float"),
            Kind::Double => ("number", "double"),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ("integer", "int32"),
            Kind::Uint32 | Kind::Fixed32 => ("integer", "uint32"),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ("string", "int64"),
            Kind::Uint64 | Kind::Fixed64 => ("string", "uint64"),
        };
        json!({"type": name, "format": format})
    }
}

fn short(full_name: &str) -> &str {
    full_name.strip_prefix("raftgrid.v1.").unwrap_or(full_name)
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn described(mut schema: Value, description: String) -> Value {
    if !description.is_empty() {
        schema["description"] = Value::String(description);
    }
    schema
}

/// Returns the comments before and beside a declaration as one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let Some(source) = &file.file_descriptor_proto().source_code_info else { return String::new() };
    let Some(found) = source.location.iter().find(|location| location.path == path) else {
        return String::new();
    };
    let words = found
        .leading_comments()
        .split_whitespace()
        .chain(found.trailing_comments().split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}
