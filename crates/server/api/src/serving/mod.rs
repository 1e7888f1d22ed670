//! How a call reaches its handler, on this replica or on the leader.

pub(crate) mod encoded;
pub(crate) mod forward;
pub(crate) mod largest;
pub(crate) mod pipeline;
pub(crate) mod router;
pub(crate) mod single_request;
pub(crate) mod streams;
