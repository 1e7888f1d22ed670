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
    /// # If apply panics
    ///
    /// A panic ends the process of every replica, again at each start. The message has the index of
    /// the entry. Nothing is lost, and nothing of that entry has taken effect. To go on:
    ///
    /// 1. Keep all data directories. A recovery or a new replica would apply the same entry.
    /// 2. Correct the function, so that it handles the command, for example with an error as its
    ///    reply. For all other commands it must do what it did, because a restart applies some of
    ///    them again. If you can't tell the command from others, compare [`State::index`].
    ///    That also matches the other commands of the entry, none of which was acknowledged.
    /// 3. Start the new program on all replicas. They apply the entry, and continue.
    ///
    /// If only one replica panics, the function isn't deterministic, or that replica runs another
    /// program. Correct that, and replace the replica.
    fn apply(state: &mut State<'_, Self::Value>, command: Self::Command) -> Self::Reply;

    /// Handles a timer of [`State::set_timer`] that is due. The rules of `apply` hold here, too.
    fn on_timer(state: &mut State<'_, Self::Value>, name: &str) {
        let _ = (state, name);
    }
}
