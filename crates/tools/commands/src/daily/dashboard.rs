//! `gridctl dashboard`: opens the web dashboard.

use std::process::{Command, Stdio};

use raftgrid_proto::v1::Member;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::json;
use structopt::StructOpt;

use crate::access::lookup;
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Dashboard {
    /// Open the page of this job
    #[structopt(value_name = "JOB")]
    pub job: Option<String>,
}

pub fn run(context: &Context, args: &Dashboard) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let mut url = url(&client.members()?).ok_or_else(|| {
        Failure::new("no replica names the address of its dashboard", "controld --http-addr")
    })?;
    if let Some(name) = &args.job {
        let job = client.get_job(name)?.take_job();
        url += &format!("#/jobs/{}", job.job_id.replace('/', "%2F"));
    }
    context.output.done(&url, &json!({"url": url}));
    if context.output.is_json() {
        return Ok(());
    }
    if let Some(file) = lookup::path(&context.global).filter(|_| client.config().token.is_some()) {
        context.output.note(format_args!("sign in with the file {}", file.display()));
    }
    open_browser(&url);
    Ok(())
}

/// Returns the URL at the leader, or else at any replica that is up.
pub(crate) fn url(members: &[Member]) -> Option<String> {
    // The text comes from another machine, and goes to a program.
    let is_web = |url: &str| url.starts_with("https://") || url.starts_with("http://");
    let serving = members.iter().filter(|member| is_web(&member.http_url));
    let best = serving.max_by_key(|member| (member.leader, member.recently_active))?;
    Some(format!("{}/", best.http_url))
}

fn open_browser(url: &str) {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|it| std::env::var(it).is_ok());
    if has_desktop {
        let mut command = Command::new("xdg-open");
        command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // Without a browser, the user has the printed URL.
        let _browser = command.spawn();
    }
}
