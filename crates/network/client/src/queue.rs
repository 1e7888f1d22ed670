use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{QUEUE_DELETE, QUEUE_LIST, QUEUE_PUT};

use crate::call::Client;
use crate::error::ClientError;

impl Client {
    /// Creates a queue, or changes its share and limits.
    pub fn put_queue(&self, queue: Queue) -> Result<Queue, ClientError> {
        let request = PutQueueRequest { queue: Some(queue).into(), ..Default::default() };
        Ok(self.call(&QUEUE_PUT, &request, self.config().timeout)?.take_queue())
    }

    /// Returns all queues, with their limits and what their tasks use.
    pub fn list_queues(&self) -> Result<Vec<Queue>, ClientError> {
        Ok(self
            .call(&QUEUE_LIST, &ListQueuesRequest::new(), self.config().timeout)?
            .take_queues()
            .into_vec())
    }

    /// Deletes a queue. Fails if it has unfinished tasks.
    pub fn delete_queue(&self, name: &str) -> Result<(), ClientError> {
        let request = DeleteQueueRequest { name: name.to_owned(), ..Default::default() };
        self.call(&QUEUE_DELETE, &request, self.config().timeout)?;
        Ok(())
    }
}
