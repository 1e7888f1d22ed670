//! Attacks on the access control of real replicas. docs/reference/access.md has the rules.

/// Builds a message. Each value is converted, and other fields have their defaults.
macro_rules! message {
    ($($name:ident)::+ { $($field:ident: $value:expr),* $(,)? }) => {
        $($name)::+ { $($field: $value.into(),)* ..Default::default() }
    };
}

mod audit;
mod caller;
mod certificates;
mod client_certificates;
mod floods;
mod groups;
mod limits;
mod local_users;
mod relay;
mod roles;
mod secured;
mod stale;
mod tokens;
