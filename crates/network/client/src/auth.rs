use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{
    CREATE_TOKEN, GET_USAGE, JOIN, LIST_GROUPS, LIST_TOKENS, REVOKE_TOKEN, SET_QUOTA, WHOAMI,
};
use raftgrid_rpc::tls::Fingerprint;
use raftgrid_rpc::token::{Token, TokenKind};

use crate::call::{Client, all_pages, request_id};
use crate::error::ClientError;

impl Client {
    /// Returns the user, role and kind of proof that the cluster sees in this client's calls.
    pub fn whoami(&self) -> Result<CallerIdentity, ClientError> {
        Ok(self.call(&WHOAMI, &WhoamiRequest::new(), self.config().timeout)?.take_identity())
    }

    /// Creates the token of a user. `principal` is GROUP/NAME. With `ttl_ms` 0, it never expires.
    pub fn add_user(
        &self,
        principal: &str,
        role: AccessRole,
        ttl_ms: u64,
    ) -> Result<(Token, TokenInfo), ClientError> {
        let request = CreateTokenRequest {
            principal: principal.to_owned(),
            role,
            ttl_ms,
            ..Default::default()
        };
        self.create_token(TokenKind::User, request)
    }

    /// Like `add_user`, but a certificate takes the place of the token.
    pub fn add_certificate(
        &self,
        certificate: Fingerprint,
        principal: &str,
        role: AccessRole,
        ttl_ms: u64,
    ) -> Result<TokenInfo, ClientError> {
        let request = CreateTokenRequest {
            principal: principal.to_owned(),
            role,
            ttl_ms,
            ..Default::default()
        };
        self.register(certificate.0.to_vec(), request)
    }

    /// Creates an invitation with which `uses` workers can join. They run only the tasks of
    /// `groups`, or all tasks if it is empty.
    pub fn invite(
        &self,
        uses: u32,
        ttl_ms: u64,
        groups: &[String],
    ) -> Result<(Token, TokenInfo), ClientError> {
        let role = AccessRole::ROLE_INVITATION;
        let groups = groups.to_vec().into();
        let request = CreateTokenRequest { role, ttl_ms, uses, groups, ..Default::default() };
        self.create_token(TokenKind::Invitation, request)
    }

    fn create_token(
        &self,
        kind: TokenKind,
        request: CreateTokenRequest,
    ) -> Result<(Token, TokenInfo), ClientError> {
        let token = Token::generate(kind);
        self.register(token.sha256(), request).map(|info| (token, info))
    }

    fn register(
        &self,
        token_sha256: Vec<u8>,
        request: CreateTokenRequest,
    ) -> Result<TokenInfo, ClientError> {
        let request = CreateTokenRequest { token_sha256, request_id: request_id(), ..request };
        Ok(self.call(&CREATE_TOKEN, &request, self.config().timeout)?.take_token())
    }

    /// Registers `token` for a node. Store it durably first, because the response can be lost.
    pub fn join(&self, node_id: &str, token: &Token) -> Result<TokenInfo, ClientError> {
        let request = JoinRequest {
            node_id: node_id.to_owned(),
            token_sha256: token.sha256(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&JOIN, &request, self.config().timeout)?.take_token())
    }

    /// Returns all tokens and invitations, without their secrets. It needs an admin.
    pub fn list_tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        let page = |page_token| {
            self.call(
                &LIST_TOKENS,
                &ListTokensRequest { page_token, ..Default::default() },
                self.config().timeout,
            )
        };
        all_pages(page, |response| (response.tokens.into_vec(), response.next_page_token))
    }

    /// Makes a token invalid for changes at once. Fails with `NotFound` for an unknown id.
    pub fn revoke_token(&self, token_id: &str) -> Result<(), ClientError> {
        let request = RevokeTokenRequest {
            token_id: token_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        self.call(&REVOKE_TOKEN, &request, self.config().timeout).map(drop)
    }

    /// Replaces the quota of a group. A field that is 0 gets its default.
    pub fn set_quota(&self, group: &str, quota: GroupResources) -> Result<GroupInfo, ClientError> {
        let request = SetQuotaRequest {
            group: group.to_owned(),
            quota: Some(quota).into(),
            ..Default::default()
        };
        Ok(self.call(&SET_QUOTA, &request, self.config().timeout)?.take_group())
    }

    /// Returns the groups that have a quota or use something, by name.
    pub fn list_groups(&self) -> Result<Vec<GroupInfo>, ClientError> {
        Ok(self
            .call(&LIST_GROUPS, &ListGroupsRequest::new(), self.config().timeout)?
            .groups
            .into_vec())
    }

    /// Returns the time that the tasks of each group have had on nodes, in the last `days` days in
    /// UTC.
    pub fn usage(&self, days: u32) -> Result<GetUsageResponse, ClientError> {
        self.call(
            &GET_USAGE,
            &GetUsageRequest { days, ..Default::default() },
            self.config().timeout,
        )
    }
}
