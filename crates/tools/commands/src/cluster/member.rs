//! `gridctl member`: the replicas of the control plane.

use raftgrid_client::request_id;
use raftgrid_proto::v1::{ChangeMemberRequest, Member as MemberMessage};
use raftgrid_rpc::methods as rpc;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;
use crate::machine::invite::{self, Invite};

#[derive(Debug, StructOpt)]
pub enum Member {
    /// List all replicas with their roles and addresses
    Ls,
    /// Print a line that makes another machine a replica
    Invite(Invite),
    /// Add a replica that you have started by hand; it votes when three have caught up
    Add(Replica),
    /// Let a replica vote
    Promote(Replica),
    /// Let a replica no longer vote
    Demote(Replica),
    /// Remove a replica, after its data were copied to the others
    Rm {
        /// Id of the replica
        #[structopt(value_name = "ID")]
        id: u64,
        /// Remove it even if artifacts lose redundancy or are lost
        #[structopt(long)]
        force_losing_data: bool,
    },
    /// Let a new replica take the place of a voter
    Replace {
        /// Id of the voter to remove
        #[structopt(value_name = "OLD")]
        old: u64,
        #[structopt(flatten)]
        new: Replica,
        /// Replace it even if artifacts lose redundancy or are lost
        #[structopt(long)]
        force_losing_data: bool,
    },
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Replica {
    /// Id of the replica
    #[structopt(value_name = "ID")]
    pub id: u64,
    /// Address for other replicas, HOST:PORT
    #[structopt(long, value_name = "ADDRESS")]
    pub raft_address: Option<String>,
    /// Address for clients, HOST:PORT
    #[structopt(long, value_name = "ADDRESS")]
    pub client_address: Option<String>,
}

pub fn run(context: &Context, command: Member) -> Result<()> {
    exit_on_interrupt();
    let (method, request) = match command {
        Member::Invite(args) => return invite::run(context, &args),
        Member::Ls => {
            let members = context.client()?.members()?;
            let json = Value::Array(members.iter().map(member_json).collect());
            let headers =
                ["id", "role", "leader", "client", "raft", "match index", "active", "version"];
            context.output.show(&headers, members.iter().map(row).collect(), &json);
            return Ok(());
        }
        Member::Add(replica) => (&rpc::CLUSTER_ADD_LEARNER, change(replica)),
        Member::Promote(replica) => (&rpc::CLUSTER_ADD_VOTER, change(replica)),
        Member::Demote(replica) => (&rpc::CLUSTER_DEMOTE_VOTER, change(replica)),
        Member::Rm { id, force_losing_data } => {
            let mut request = change(Replica { id, raft_address: None, client_address: None });
            request.set_force(force_losing_data);
            (&rpc::CLUSTER_REMOVE_SERVER, request)
        }
        Member::Replace { old, new, force_losing_data } => {
            let mut request = change(new);
            request.set_replaces(old);
            request.set_force(force_losing_data);
            (&rpc::CLUSTER_REPLACE_SERVER, request)
        }
    };
    let index = context.client()?.call(method, &request, context.global.timeout())?.get_index();
    context.output.done(format!("the members changed at index {index}"), &json!({"index": index}));
    Ok(())
}

fn change(replica: Replica) -> ChangeMemberRequest {
    let mut request = ChangeMemberRequest::new();
    request.set_node_id(replica.id);
    request.set_raft_address(replica.raft_address.unwrap_or_default());
    request.set_client_address(replica.client_address.unwrap_or_default());
    request.set_request_id(request_id());
    request
}

fn row(member: &MemberMessage) -> Vec<String> {
    let yes = |flag: bool| if flag { "yes" } else { "" }.to_owned();
    vec![
        member.get_node_id().to_string(),
        member.get_role().to_owned(),
        yes(member.get_leader()),
        member.get_client_address().to_owned(),
        member.get_raft_address().to_owned(),
        member.get_match_index().to_string(),
        yes(member.get_recently_active()),
        Some(member.cluster_version)
            .filter(|it| *it != 0)
            .map_or_else(String::new, |it| it.to_string()),
    ]
}

pub(crate) fn member_json(member: &MemberMessage) -> Value {
    json!({
        "node_id": member.get_node_id(), "role": member.get_role(), "leader": member.get_leader(),
        "client_address": member.get_client_address(), "raft_address": member.get_raft_address(),
        "match_index": member.get_match_index(), "recently_active": member.get_recently_active(),
        "cluster_version": member.get_cluster_version(),
    })
}
