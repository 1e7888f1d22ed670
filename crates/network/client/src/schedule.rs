use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{
    DELETE_SCHEDULE, GET_SCHEDULE, LIST_SCHEDULES, PAUSE_SCHEDULE, PUT_SCHEDULE, TRIGGER_SCHEDULE,
};

use crate::call::{Client, all_pages, request_id};
use crate::error::ClientError;

impl Client {
    /// Creates or replaces a schedule. Ticks before now are skipped.
    pub fn put_schedule(&self, schedule: Schedule) -> Result<Schedule, ClientError> {
        let request = PutScheduleRequest {
            schedule: Some(schedule).into(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&PUT_SCHEDULE, &request, self.config().timeout)?.take_schedule())
    }

    /// Fails with `NotFound` for an unknown id.
    pub fn get_schedule(&self, id: &str) -> Result<Schedule, ClientError> {
        let request = GetScheduleRequest { schedule_id: id.to_owned(), ..Default::default() };
        let mut response = self.call(&GET_SCHEDULE, &request, self.config().timeout)?;
        if response.get_found() {
            Ok(response.take_schedule())
        } else {
            Err(ClientError::NotFound(format!("schedule {id} does not exist")))
        }
    }

    /// Returns all schedules that the caller may read.
    pub fn list_schedules(&self) -> Result<Vec<Schedule>, ClientError> {
        all_pages(
            |token| {
                let request = ListSchedulesRequest {
                    limit: PAGE_ROWS_MAX,
                    page_token: token,
                    ..Default::default()
                };
                self.call(&LIST_SCHEDULES, &request, self.config().timeout)
            },
            |mut response| (response.take_schedules().into_vec(), response.take_next_page_token()),
        )
    }

    /// Pauses or resumes a schedule.
    pub fn pause_schedule(&self, id: &str, paused: bool) -> Result<Schedule, ClientError> {
        let request = PauseScheduleRequest {
            schedule_id: id.to_owned(),
            paused,
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&PAUSE_SCHEDULE, &request, self.config().timeout)?.take_schedule())
    }

    /// Deletes a schedule. Its runs continue.
    pub fn delete_schedule(&self, id: &str) -> Result<(), ClientError> {
        let request = DeleteScheduleRequest {
            schedule_id: id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        self.call(&DELETE_SCHEDULE, &request, self.config().timeout).map(drop)
    }

    /// Starts a run now and returns its id.
    pub fn trigger_schedule(&self, id: &str) -> Result<String, ClientError> {
        let request = TriggerScheduleRequest {
            schedule_id: id.to_owned(),
            request_id: request_id(),
            ..Default::default()
        };
        Ok(self.call(&TRIGGER_SCHEDULE, &request, self.config().timeout)?.take_run_id())
    }
}
