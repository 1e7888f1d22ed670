//! The token of a worker, and how the cluster gets to know it.
//!
//! The worker joins as a part of its first heartbeat. So its start never waits for the cluster, and
//! it retries, drains and ends as a worker without a token does.

use std::io;
use std::path::PathBuf;
use std::time::Instant;

use parking_lot::Mutex;
use raftgrid_client::{Client, ClientError};
use raftgrid_rpc::tls::{LOOK_EVERY, Trust};
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_worker::{ControlPlaneError, LeaseId};
use slog::{Logger, info, warn};

use crate::access::{Access, Invitation};
use crate::errors::admission_error;

pub(crate) struct Enrolment {
    access: Access,
    /// The identity file. It has each token before the cluster does.
    path: PathBuf,
    token: Mutex<Token>,
    stage: Mutex<Stage>,
    /// When the identity file was last read, and whether that failed.
    last_look: Mutex<(Instant, bool)>,
    logger: Logger,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The token must be registered.
    New,
    /// The token is from an earlier start. It may be revoked, or was never registered.
    Stored,
    /// The cluster has accepted the token. A refusal is now a revocation, which ends the worker.
    Accepted,
}

impl Enrolment {
    /// Writes the identity file. Returns `None` for a worker that needs no token.
    pub(crate) fn open(access: Access, path: PathBuf, logger: &Logger) -> io::Result<Option<Self>> {
        let (token, stage) = match (&access.stored, &access.invitation) {
            (Some(token), _) => (token.clone(), Stage::Stored),
            (None, Some(_)) => (Token::generate(TokenKind::Worker), Stage::New),
            (None, None) => return Ok(None),
        };
        // The endpoints and the authority may be new, even if the token isn't.
        access.store(&path, &token)?;
        Ok(Some(Self {
            access,
            path,
            token: Mutex::new(token),
            stage: Mutex::new(stage),
            last_look: Mutex::new((Instant::now(), false)),
            logger: logger.clone(),
        }))
    }

    pub(crate) fn token(&self) -> Token {
        self.token.lock().clone()
    }

    pub(crate) fn task_token(&self, lease: &LeaseId) -> Token {
        self.token().for_task(&lease.task_id, lease.epoch)
    }

    pub(crate) fn access_file(&self, lease: &LeaseId, endpoints: Option<Vec<String>>) -> String {
        self.access.file_with(self.task_token(lease), endpoints).to_json()
    }

    pub(crate) fn known_endpoints(&self) -> Vec<String> {
        self.access.known_endpoints()
    }

    /// Stores the addresses of new replicas, so that the next start doesn't need the old ones.
    pub(crate) fn learn(&self, members: &[String]) {
        if self.access.learn(members)
            && let Err(error) = self.access.store(&self.path, &self.token())
        {
            warn!(self.logger, "failed to store the addresses of new replicas"; "cause" => %error);
        }
    }

    /// Returns the authorities in the identity file if they have changed.
    pub(crate) fn new_trust(&self) -> Option<Trust> {
        let (looked_at, had_failed) = *self.last_look.lock();
        if looked_at.elapsed() < LOOK_EVERY {
            return None;
        }
        let reloaded = self.access.reload_trust(&self.path);
        *self.last_look.lock() = (Instant::now(), reloaded.is_err());
        match &reloaded {
            Ok(Some(_)) => info!(self.logger, "authorities replaced"),
            Err(error) if !had_failed => {
                warn!(self.logger, "keeping the previous authorities"; "cause" => %error)
            }
            Ok(None) | Err(_) => {}
        }
        reloaded.ok().flatten()
    }

    /// Calls `send` with the worker's token, and joins first if necessary. `client` has no token.
    pub(crate) fn heartbeat<T>(
        &self,
        client: &Client,
        send: impl FnOnce(&Client) -> Result<T, ClientError>,
    ) -> Result<T, ControlPlaneError> {
        if self.is_at(Stage::New) {
            self.join(client)?;
        }
        match send(&client.with_token(self.token())) {
            Ok(response) => {
                *self.stage.lock() = Stage::Accepted;
                Ok(response)
            }
            Err(ClientError::Denied(why))
                if self.is_at(Stage::Stored) && self.access.invitation.is_some() =>
            {
                info!(
                    self.logger,
                    "the cluster refuses the stored token; joining again";
                    "why" => &why
                );
                self.replace_token()?;
                Err(ControlPlaneError::Unavailable(why))
            }
            Err(error) => Err(admission_error(error)),
        }
    }

    fn is_at(&self, stage: Stage) -> bool {
        *self.stage.lock() == stage
    }

    fn join(&self, client: &Client) -> Result<(), ControlPlaneError> {
        let client = match &self.access.invitation {
            Some(Invitation::Token(token)) => client.with_token(token.clone()),
            Some(Invitation::SameUser) | None => client.clone(),
        };
        let failed = |why: String| format!("failed to join: {why}");
        let token =
            client.join(&self.access.node_id, &self.token()).map_err(
                |error| match admission_error(error) {
                    ControlPlaneError::Denied(why)
                    | ControlPlaneError::Precondition(why)
                    | ControlPlaneError::Invalid(why)
                    | ControlPlaneError::Unimplemented(why) => {
                        ControlPlaneError::Denied(failed(why))
                    }
                    other => other,
                },
            )?;
        info!(self.logger, "joined the cluster"; "token_id" => &token.token_id);
        *self.stage.lock() = Stage::Accepted;
        Ok(())
    }

    /// A refused token is never registered again. It may have been revoked because it was stolen.
    fn replace_token(&self) -> Result<(), ControlPlaneError> {
        let token = Token::generate(TokenKind::Worker);
        let failed = |error: io::Error| {
            ControlPlaneError::Internal(format!("failed to write {}: {error}", self.path.display()))
        };
        self.access.store(&self.path, &token).map_err(failed)?;
        *self.token.lock() = token;
        *self.stage.lock() = Stage::New;
        Ok(())
    }
}
