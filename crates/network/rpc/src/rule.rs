//! Which roles may call a method. `methods` has the rule of each one.

use raftgrid_proto::v1::AccessRole;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    pub need: Need,
    /// Whether the audit log records each call. Otherwise it records only refusals.
    pub audited: bool,
}

/// The permission that a method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// None, not even an identity.
    Open,
    /// Any identity.
    Known,
    /// Finds the replicas and their leader.
    Status,
    /// Reads tasks, jobs, artifacts or keys.
    Read,
    /// Changes artifacts or keys.
    Write,
    /// Creates or changes tasks, jobs or schedules.
    Submit,
    Operate,
    Admin,
    /// Acts as a node.
    Work,
    /// Acts as a trainer.
    Train,
    /// Registers the token of a worker.
    Join,
    /// The client port doesn't serve the method. Its own port checks the caller.
    OtherPort,
}

impl Need {
    pub fn is_met_by(self, role: AccessRole) -> bool {
        use AccessRole::*;
        match self {
            Need::Open => true,
            Need::Known => role != ROLE_UNSPECIFIED,
            Need::Status => !matches!(role, ROLE_UNSPECIFIED | ROLE_INVITATION),
            Need::Read => matches!(
                role,
                ROLE_READER | ROLE_TASK | ROLE_SUBMITTER | ROLE_OPERATOR | ROLE_ADMIN
            ),
            Need::Write => matches!(role, ROLE_TASK | ROLE_SUBMITTER | ROLE_OPERATOR | ROLE_ADMIN),
            Need::Submit => matches!(role, ROLE_SUBMITTER | ROLE_OPERATOR | ROLE_ADMIN),
            Need::Operate => matches!(role, ROLE_OPERATOR | ROLE_ADMIN),
            Need::Admin => role == ROLE_ADMIN,
            Need::Work => matches!(role, ROLE_WORKER | ROLE_ADMIN),
            Need::Train => matches!(role, ROLE_TASK | ROLE_ADMIN),
            Need::Join => matches!(role, ROLE_INVITATION | ROLE_ADMIN),
            Need::OtherPort => false,
        }
    }

    /// Returns the weakest role that has the permission.
    pub fn weakest_role(self) -> AccessRole {
        use AccessRole::*;
        match self {
            Need::Open | Need::Known | Need::Status | Need::Read => ROLE_READER,
            Need::Write | Need::Submit => ROLE_SUBMITTER,
            Need::Operate => ROLE_OPERATOR,
            Need::Admin | Need::OtherPort => ROLE_ADMIN,
            Need::Work => ROLE_WORKER,
            Need::Train => ROLE_TASK,
            Need::Join => ROLE_INVITATION,
        }
    }
}

/// Returns the name of a role in settings, commands and messages, such as `reader`.
pub fn role_name(role: AccessRole) -> &'static str {
    match role {
        AccessRole::ROLE_UNSPECIFIED => "none",
        AccessRole::ROLE_READER => "reader",
        AccessRole::ROLE_SUBMITTER => "submitter",
        AccessRole::ROLE_OPERATOR => "operator",
        AccessRole::ROLE_ADMIN => "admin",
        AccessRole::ROLE_WORKER => "worker",
        AccessRole::ROLE_TASK => "task",
        AccessRole::ROLE_INVITATION => "invitation",
    }
}

/// No role of a user has this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role {0:?}; use reader, submitter, operator or admin")]
pub struct UnknownRole(String);

/// Returns the role of a user with this name.
pub fn user_role(name: &str) -> Result<AccessRole, UnknownRole> {
    use AccessRole::*;
    let found = [ROLE_READER, ROLE_SUBMITTER, ROLE_OPERATOR, ROLE_ADMIN]
        .into_iter()
        .find(|role| role_name(*role) == name);
    found.ok_or_else(|| UnknownRole(name.to_owned()))
}
