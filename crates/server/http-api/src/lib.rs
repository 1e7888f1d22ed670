//! The API of a replica as JSON over HTTP. docs/reference/http-api.md describes it for users.
//!
//! [`Gateway`] translates each request into a call of its own replica's client port. So access
//! control, limits and the audit log are those of gRPC. It knows the methods only from their
//! descriptors, and a new method needs no code here. The methods of etcd have the paths and the
//! JSON of etcd. The gateway also serves the files of the web dashboard.

mod body;
mod caller;
mod dashboard;
mod error;
mod etcd;
mod events;
mod gateway;
mod json;
pub mod limits;
mod methods;
mod openapi;
mod request_body;
mod tls;
mod upstream;

pub use caller::WithoutToken;
pub use etcd::EtcdSite;
pub use gateway::{Gateway, GatewayConfig};
