//! Reads the body of a request, whole or line by line.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;

use crate::error::{Answer, ApiError};
use crate::limits::JSON_BYTES_MAX;

/// Reads a request in parts of at most `JSON_BYTES_MAX`.
pub(crate) struct Reader {
    /// `None` after its end.
    body: Option<Incoming>,
    unread: Bytes,
}

impl Reader {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body: Some(body), unread: Bytes::new() }
    }

    pub(crate) async fn all(&mut self) -> Answer<Vec<u8>> {
        self.until(None).await
    }

    /// Returns the next line that isn't blank.
    pub(crate) async fn line(&mut self) -> Answer<Option<Vec<u8>>> {
        while self.fill().await? {
            let line = self.until(Some(b'\n')).await?;
            if !line.trim_ascii().is_empty() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    async fn until(&mut self, delimiter: Option<u8>) -> Answer<Vec<u8>> {
        let mut part = Vec::new();
        while self.fill().await? {
            let end = delimiter
                .and_then(|delimiter| self.unread.iter().position(|byte| *byte == delimiter));
            let length = end.map_or(self.unread.len(), |end| end + 1);
            if part.len() + length > JSON_BYTES_MAX {
                let why = format!("a message has more than {JSON_BYTES_MAX} bytes");
                return Err(ApiError::invalid(StatusCode::PAYLOAD_TOO_LARGE, why));
            }
            part.extend_from_slice(&self.unread.split_to(length));
            if end.is_some() {
                break;
            }
        }
        Ok(part)
    }

    /// Waits for unread bytes. Returns false at the end, and fails if the body was cut off.
    async fn fill(&mut self) -> Answer<bool> {
        while self.unread.is_empty() {
            let Some(body) = &mut self.body else { return Ok(false) };
            match body.frame().await {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                Some(Err(error)) => {
                    let why = format!("failed to read the request: {error}");
                    return Err(ApiError::invalid(StatusCode::BAD_REQUEST, why));
                }
                None => self.body = None,
            }
        }
        Ok(true)
    }
}
