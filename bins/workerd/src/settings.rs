//! Turns the settings of `workerd` into the configuration of its parts.

use std::path::PathBuf;

use raftgrid_config::values::Millis;
use raftgrid_config::{SettingsError, origin};
use raftgrid_worker::WorkerConfig;
use raftgrid_worker::settings::WorkerSettings;
use raftgrid_worker_rpc::{Access, AccessOptions};

pub(crate) type Settings = raftgrid_config::Settings<WorkerSettings>;

/// `shim` is the path of this program.
pub(crate) fn worker_config(
    settings: &Settings,
    shim: PathBuf,
) -> Result<WorkerConfig, SettingsError> {
    let mut config = WorkerConfig::from_settings(settings, shim)?;
    config.idle_exit_ms = settings.exit_when_idle.map(|Millis(ms)| ms);
    Ok(config)
}

pub(crate) fn access_options(settings: &Settings) -> AccessOptions {
    AccessOptions {
        endpoints: settings.endpoints.clone(),
        endpoints_given: origin!(settings.endpoints).is_given(),
        node_id_given: settings.node_id.is_some(),
        join: settings.join.clone(),
    }
}

/// Returns `None` if gossip is off.
pub(crate) fn gossip_config(
    settings: &Settings,
    access: &Access,
) -> Option<raftgrid_gossip::Config> {
    let cluster_name = settings.cluster_name.clone().or_else(|| access.cluster_name());
    settings.gossip.is_on().then(|| raftgrid_gossip::Config {
        listen: settings.gossip.gossip_addr.clone(),
        seeds: settings.gossip.gossip_seeds.clone(),
        key_file: settings.gossip.gossip_key_file.clone(),
        // The default of `controld`.
        cluster_name: cluster_name.unwrap_or_else(|| "raftgrid".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftgrid_config::usage::Parsed;
    use raftgrid_config::{generated_docs, program, reference_table};

    use super::*;

    fn configured(line: &str) -> Result<(WorkerConfig, Settings), SettingsError> {
        let Parsed::Run(invocation) =
            program::parse(&line.split_whitespace().collect::<Vec<_>>(), [])?
        else {
            panic!("{line} prints a text")
        };
        Ok((worker_config(&invocation.settings, "/shim".into())?, invocation.settings))
    }

    #[test]
    fn the_reference_is_current() {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/workerd.md");
        generated_docs::check(&page, "flags", &reference_table::<WorkerSettings>(|_| true));
    }

    #[test]
    fn flags_become_the_worker_s_configuration() {
        let line = "--node-id w1 --endpoints a:1,b:2 --dir /d --slots 3 --preset local --label \
                    zone=1 --label disk=ssd --stop-grace 250ms --gpus-simulated 2:H100:80GiB \
                    --pass-env A,B";
        let (config, settings) = configured(line).expect("complete");
        assert_eq!((config.node_id.as_str(), config.slots, config.stop_grace_ms), ("w1", 3, 250));
        assert_eq!(access_options(&settings).endpoints, ["a:1", "b:2"]);
        assert_eq!(
            (config.gpus.len(), config.pass_env.as_slice()),
            (2, &["A".to_owned(), "B".to_owned()][..])
        );
        assert_eq!(config.labels.len(), 2);
        assert_eq!(config.labels[1].get_value(), "ssd");
    }

    #[test]
    fn the_http_port_is_on_the_loopback_unless_it_is_moved_or_turned_off() {
        let port = |more: &str| {
            let (_, settings) = configured(&format!("--dir /d {more}")).expect("valid");
            settings
                .http_addr
                .0
                .as_ref()
                .map(|address| (address.to_string(), origin!(settings.http_addr).is_given()))
        };
        assert_eq!(port(""), Some(("127.0.0.1:30052".to_owned(), false)));
        assert_eq!(port("--http-addr 0.0.0.0:9"), Some(("0.0.0.0:9".to_owned(), true)));
        assert_eq!(port("--http-addr off"), None);
    }

    #[test]
    fn what_is_wrong_or_missing_is_named() {
        let failure = |line: &str| configured(line).expect_err("wrong").to_string();
        assert!(failure("").contains("--dir"));
        assert!(failure("--dir /d --preset x").contains("presets are local, lan and wan"));
        assert!(failure("--dir /d --slots many").contains("`slots` = `many`"));
        assert!(failure("--dir /d --label zone").contains("KEY=VALUE"));
        assert!(failure("--dir /d --gpus-simulated two").contains("`two` is not a number of GPUs"));
        assert!(failure("--dir /d --http-addr 9").contains("HOST:PORT"));
    }
}
