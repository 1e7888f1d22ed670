//! Tokens.

use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::{TokenInfo, TokenRow};

use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// The row of a token, or `None` if it doesn't exist. The token may have expired.
pub fn token_row(rows: &dyn Rows, token_id: &str) -> Result<Option<TokenRow>, RowsError> {
    read::token(rows, token_id)
}

/// Returns the tokens from the id `from` on, and the `from` of the next page, which is empty after
/// the last one.
pub fn list_tokens(rows: &dyn Rows, from: &[u8]) -> Result<(Vec<TokenInfo>, Vec<u8>), RowsError> {
    let mut tokens = Vec::new();
    read::each(rows, Table::Token, from, &[], |mut row: TokenRow| {
        tokens.push(row.take_token());
        tokens.len() <= PAGE_ROWS_MAX as usize
    })?;
    let next = if tokens.len() > PAGE_ROWS_MAX as usize { tokens.pop() } else { None };
    Ok((tokens, next.map(|token| token.token_id.into_bytes()).unwrap_or_default()))
}

/// With `expires_ms` 0, a token never expires.
pub fn has_expired(expires_ms: u64, now_ms: u64) -> bool {
    expires_ms != 0 && expires_ms <= now_ms
}
