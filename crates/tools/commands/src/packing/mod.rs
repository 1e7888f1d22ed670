//! Packs the files of this machine for an upload. `ml-code/src/raftgrid/client` does the same in
//! Python, with the rules of `raftgrid_proto::packing_rules`.

pub(crate) mod bundle;
pub(crate) mod credentials;
mod ignore_rules;
