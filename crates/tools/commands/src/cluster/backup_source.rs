//! The arguments that name a backup to read.

use std::path::PathBuf;

use age::Identity;
use raftgrid_terminal::failure::Result;
use structopt::StructOpt;

use super::backup_keys;

// No doc comment: structopt would print it as the help of the command.
#[derive(Debug, StructOpt)]
pub struct Source {
    /// Directory or file that gridctl cluster backup made
    #[structopt(parse(from_os_str), value_name = "BACKUP")]
    pub backup: PathBuf,
    /// File with the private key of an encrypted backup
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

impl Source {
    pub(super) fn identities(&self) -> Result<Vec<Box<dyn Identity>>> {
        self.identity.as_deref().map_or(Ok(Vec::new()), backup_keys::identities)
    }
}
