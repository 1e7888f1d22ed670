//! A callback that is called exactly once, even if the queue that holds it is dropped.

/// Calls the callback with an outcome or, when dropped, with a fallback.
pub(super) struct Reply<T> {
    callback: Option<Box<dyn FnOnce(T) + Send>>,
    fallback: Option<T>,
}

impl<T> Reply<T> {
    pub(super) fn new(callback: Box<dyn FnOnce(T) + Send>, fallback: T) -> Self {
        Self { callback: Some(callback), fallback: Some(fallback) }
    }

    /// Changes the outcome that the callback gets if this reply is dropped.
    pub(super) fn set_fallback(&mut self, fallback: T) {
        self.fallback = Some(fallback);
    }

    pub(super) fn call(mut self, outcome: T) {
        if let Some(callback) = self.callback.take() {
            callback(outcome);
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        if let (Some(callback), Some(fallback)) = (self.callback.take(), self.fallback.take()) {
            callback(fallback);
        }
    }
}
