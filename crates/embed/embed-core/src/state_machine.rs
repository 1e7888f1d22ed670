//! The one trait that an embedder implements.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state::State;

/// Says what a command does to the replicated state.
///
/// Commands, replies and values are stored as CBOR, with the names of their fields and variants. A
/// later version of your program must still read them. Upgrade all replicas before you propose a
/// new kind of command: a replica stops at a command that it can't read.
pub trait StateMachine: 'static {
    /// A request to change the state. It may have 255 KiB when it is encoded.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command. It may have 1 MiB. Use a `Result` if commands can be refused.
    type Reply: Serialize + DeserializeOwned;
    /// What the state has under each key.
    type Value: Serialize + DeserializeOwned;

    /// Applies one command. All of its changes take effect together.
    ///
    /// Every replica calls this for every command, and may call it again after a restart. So it
    /// must depend only on its arguments: use no clock, random number, file, global variable or
    /// order of a `HashMap`. Put such inputs into the command.
    ///
    /// It must not panic. A panic ends the process of every replica, again at each start, until the
    /// program is corrected.
    fn apply(state: &mut State<'_, Self::Value>, command: Self::Command) -> Self::Reply;
}
