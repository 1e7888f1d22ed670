//! A client that creates a token, writes a key with it through any replica, revokes it and writes
//! again.
//!
//! It checks that no write is accepted that begins after the revocation was acknowledged.

use raftgrid_proto::v1::{
    AccessRole, Command, Command_oneof_kind as Kind, CommandReply, CreateToken, Outcome,
    RevokeToken,
};
use raftgrid_state_machine::{KvWrite, command_for};

use crate::calls::{Request, Response};
use crate::check::violation::Violation;
use crate::outgoing_calls::{OutgoingCall, request_id};
use crate::rng::Rng;

const PRINCIPAL: &str = "sim/anna";
const KEY: &[u8] = b"groups/sim/key";
/// Mean pause between two calls.
const THINK_US: u64 = 150_000;
/// How long the client waits for an answer before it retries.
const ATTEMPT_US: u64 = 1_500_000;

#[derive(Clone, Copy)]
enum Stage {
    Create,
    Write,
    Revoke,
    WriteRevoked,
}

pub struct TokenClient {
    rng: Rng,
    stage: Stage,
    token_id: String,
    /// The command of this stage, until it has an answer.
    pending: Option<Command>,
    /// Number of the newest attempt. Answers to older ones are ignored.
    attempt: u64,
    pub wake_us: u64,
}

impl TokenClient {
    pub fn new(rng: Rng) -> Self {
        Self {
            rng,
            stage: Stage::Create,
            token_id: String::new(),
            pending: None,
            attempt: 0,
            wake_us: 0,
        }
    }

    /// Sends the command of this stage to a random replica, if it is time.
    pub fn wake(&mut self, now_us: u64, nodes: &[u64]) -> Option<OutgoingCall> {
        if now_us < self.wake_us {
            return None;
        }
        let command = self.pending.take().unwrap_or_else(|| self.command(now_us));
        self.pending = Some(command.clone());
        self.attempt += 1;
        self.wake_us = now_us + ATTEMPT_US;
        let node = self.rng.pick(nodes).copied().unwrap_or(0);
        Some(OutgoingCall {
            node,
            number: self.attempt,
            request: Request::Command(Box::new(command)),
        })
    }

    fn command(&mut self, now_us: u64) -> Command {
        // Without a request id, a late duplicate of CreateToken would bring a revoked token back.
        let request_id = request_id(now_us, &mut self.rng);
        match self.stage {
            Stage::Create => {
                let mut create = CreateToken::new();
                let request = create.mut_request();
                request.token_sha256 = self.rng.next().to_be_bytes().repeat(4);
                request.principal = PRINCIPAL.to_owned();
                request.role = AccessRole::ROLE_SUBMITTER;
                command_for("", &request_id, Kind::create_token(create))
            }
            Stage::Revoke => {
                let revoke =
                    RevokeToken { token_id: self.token_id.clone(), ..RevokeToken::default() };
                command_for("", &request_id, Kind::revoke_token(revoke))
            }
            Stage::Write | Stage::WriteRevoked => {
                let put = KvWrite::put(KEY.to_vec(), request_id.into_bytes());
                let mut command = command_for(PRINCIPAL, "", put.into_kind());
                command.mut_proof().token_id.clone_from(&self.token_id);
                command
            }
        }
    }

    /// Returns the name under which the answer is counted, or a violation. `None`: the stage goes
    /// on.
    pub fn handle_response(
        &mut self,
        now_us: u64,
        number: u64,
        response: &Response,
    ) -> Option<Result<&'static str, Violation>> {
        if number != self.attempt || self.pending.is_none() {
            return None;
        }
        self.wake_us = now_us + self.rng.around(THINK_US);
        match response {
            Response::Command(Ok(reply)) if reply.outcome != Outcome::EXHAUSTED => {
                Some(self.handle_reply(reply))
            }
            _ => None,
        }
    }

    fn handle_reply(&mut self, reply: &CommandReply) -> Result<&'static str, Violation> {
        let stage = std::mem::replace(&mut self.stage, Stage::Create);
        self.pending = None;
        match (stage, reply.outcome) {
            (Stage::Create, Outcome::OK | Outcome::EXISTING) => {
                self.stage = Stage::Write;
                self.token_id = reply.id.clone();
                Ok("token created")
            }
            (Stage::Write, Outcome::OK) => {
                self.stage = Stage::Revoke;
                Ok("write with a token")
            }
            (Stage::Revoke, Outcome::OK | Outcome::EXISTING) => {
                self.stage = Stage::WriteRevoked;
                Ok("token revoked")
            }
            (Stage::WriteRevoked, Outcome::TOKEN_INVALID) => {
                Ok("write with a revoked token refused")
            }
            (Stage::WriteRevoked, Outcome::OK) => {
                Err(Violation(format!("the revoked token {} wrote a key", self.token_id)))
            }
            // A jump of the clock has deleted the saved answer.
            (Stage::Create | Stage::Revoke, Outcome::OUTCOME_UNKNOWN) => Ok("token given up"),
            _ => Err(Violation(format!("unexpected reply for token {}: {reply:?}", self.token_id))),
        }
    }
}
