use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{
    CANCEL_TASK, EXPLAIN_TASK, GET_TASK, LIST_TASKS, REQUEUE_TASK, RESUME_TASK, SET_TASK_PRIORITY,
    SUSPEND_TASK,
};

use crate::batches::SUBMIT;
use crate::call::{Client, request_id};
use crate::error::ClientError;

impl Client {
    /// Submits a task. Sets a request id if there is none; a caller that sets its own can retry
    /// after an error.
    pub fn submit_task(
        &self,
        mut request: SubmitTaskRequest,
    ) -> Result<SubmitTaskResponse, ClientError> {
        if request.get_request_id().is_empty() {
            request.set_request_id(request_id());
        }
        let config = self.config();
        self.retry(config.timeout, |at, left| {
            self.call_batched(at, &SUBMIT, &request, left.min(config.attempt_timeout))
        })
    }

    /// Fails with `NotFound` for an unknown id.
    pub fn get_task(&self, task_id: &str) -> Result<Task, ClientError> {
        Ok(self.describe_task(task_id)?.take_task())
    }

    /// Returns a task with the status of its checkpoint folder.
    pub fn describe_task(&self, task_id: &str) -> Result<GetTaskResponse, ClientError> {
        let request = GetTaskRequest { task_id: task_id.to_owned(), ..Default::default() };
        let response = self.call(&GET_TASK, &request, self.config().timeout)?;
        if response.get_found() {
            Ok(response)
        } else {
            Err(ClientError::NotFound(format!("task {task_id} does not exist")))
        }
    }

    /// Returns one page. Pass its `next_page_token` in the next request.
    pub fn list_tasks(&self, request: &ListTasksRequest) -> Result<ListTasksResponse, ClientError> {
        self.call(&LIST_TASKS, request, self.config().timeout)
    }

    /// Cancels a task. It may still be stopping when this returns.
    pub fn cancel_task(&self, task_id: &str) -> Result<Task, ClientError> {
        let request = CancelTaskRequest {
            task_id: task_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&CANCEL_TASK, &request, self.config().timeout)?.take_task())
    }

    /// Stops a task until it is resumed. It may still be stopping when this returns.
    pub fn suspend_task(&self, task_id: &str) -> Result<Task, ClientError> {
        let request = SuspendTaskRequest {
            task_id: task_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&SUSPEND_TASK, &request, self.config().timeout)?.take_task())
    }

    /// Puts a suspended task back into the queue.
    pub fn resume_task(&self, task_id: &str) -> Result<Task, ClientError> {
        let request = ResumeTaskRequest {
            task_id: task_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&RESUME_TASK, &request, self.config().timeout)?.take_task())
    }

    /// Stops a task and puts it back into its queue. It may still be stopping when this returns.
    pub fn requeue_task(&self, task_id: &str) -> Result<Task, ClientError> {
        let request = RequeueTaskRequest {
            task_id: task_id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&REQUEUE_TASK, &request, self.config().timeout)?.take_task())
    }

    /// Sets the priority of a task, from 0 to 100. It takes effect when tasks are next placed.
    pub fn set_task_priority(&self, task_id: &str, priority: i32) -> Result<Task, ClientError> {
        let mut request = SetTaskPriorityRequest::new();
        request.set_task_id(task_id.to_owned());
        request.set_priority(priority);
        request.set_request_id(request_id());
        Ok(self.call(&SET_TASK_PRIORITY, &request, self.config().timeout)?.take_task())
    }

    /// Explains why a task is pending.
    pub fn explain_task(&self, task_id: &str) -> Result<ExplainTaskResponse, ClientError> {
        let request = ExplainTaskRequest { task_id: task_id.to_owned(), ..Default::default() };
        self.call(&EXPLAIN_TASK, &request, self.config().timeout)
    }
}
