//! Environment variables that torch and MPI programs read to find the other members of their gang.

use super::environment::Variables;

/// First of the ports at which the processes of a gang meet.
const PORT_FIRST: u16 = 29_500;
const PORTS: u64 = 400;
const NCCL_INTERFACE: &str = "NCCL_SOCKET_IFNAME";
pub(crate) const NCCL_SETTINGS: &str = "/etc/nccl.conf";

/// A task's place in its gang, as the scheduler assigned it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) rank: u32,
    pub(crate) world_size: u32,
    pub(crate) master_address: String,
    /// Increases with each placement of the gang.
    pub(crate) generation: u64,
}

impl Place {
    /// The place of a task without a gang.
    pub(crate) fn alone() -> Self {
        Self { world_size: 1, master_address: "127.0.0.1".to_owned(), ..Self::default() }
    }
}

/// Adds RANK, WORLD_SIZE, MASTER_ADDR, MASTER_PORT, LOCAL_RANK, NODE_RANK and GROUP_RANK. Each
/// member is the only process on its node, so LOCAL_RANK is 0.
pub(crate) fn add(variables: &mut Variables, place: &Place) {
    // All members use the same port. It changes with each placement, because the previous socket
    // may still be closing.
    let port = PORT_FIRST + u16::try_from(place.generation % PORTS).unwrap_or(0);
    let own = [
        ("RANK", place.rank.to_string()),
        ("WORLD_SIZE", place.world_size.to_string()),
        ("LOCAL_RANK", "0".to_owned()),
        ("NODE_RANK", place.rank.to_string()),
        ("GROUP_RANK", place.rank.to_string()),
        ("MASTER_ADDR", place.master_address.clone()),
        ("MASTER_PORT", port.to_string()),
    ];
    variables.extend(own.map(|(key, value)| (key.to_owned(), value)));
}

/// Makes Gloo and NCCL use the interface with this address, unless somebody has chosen one. Gloo
/// would look up the host's name, and NCCL would take the first one. Returns NCCL's new setting.
pub(crate) fn add_interface(variables: &mut Variables, address: &str) -> Option<String> {
    let all = if_addrs::get_if_addrs().ok()?;
    let own = all.iter().find(|interface| address.parse() == Ok(interface.ip()))?;
    variables.entry("GLOO_SOCKET_IFNAME".to_owned()).or_insert_with(|| own.name.clone());
    let of_machine = std::fs::read_to_string(NCCL_SETTINGS).unwrap_or_default();
    if [NCCL_INTERFACE, "NCCL_CONF_FILE"].iter().any(|name| variables.contains_key(*name))
        || of_machine.lines().any(|line| line.starts_with(NCCL_INTERFACE))
    {
        return None;
    }
    let setting =
        nccl_interface(&own.name, &Vec::from_iter(all.iter().map(|it| it.name.as_str())))?;
    variables.insert(NCCL_INTERFACE.to_owned(), setting.clone());
    Some(setting)
}

/// Returns `None` if there is InfiniBand, which NCCL prefers by itself.
fn nccl_interface(own: &str, all: &[&str]) -> Option<String> {
    // Without `=`, NCCL takes each interface that begins with the name.
    let is_ambiguous = all.iter().any(|name| *name != own && name.starts_with(own));
    let setting = if is_ambiguous { format!("={own}") } else { own.to_owned() };
    (!all.iter().any(|name| name.starts_with("ib"))).then_some(setting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nccl_gets_exactly_the_advertised_interface_unless_there_is_infiniband() {
        assert_eq!(nccl_interface("eth1", &["lo", "eth0", "eth1"]).as_deref(), Some("eth1"));
        assert_eq!(nccl_interface("eth1", &["eth1", "eth10"]).as_deref(), Some("=eth1"));
        assert_eq!(nccl_interface("eth1", &["eth1", "ibp3s0"]), None);
    }

    #[test]
    fn all_members_share_a_port_that_changes_with_each_placement() {
        let place = |rank, generation| Place {
            rank,
            world_size: 4,
            master_address: "host-a".to_owned(),
            generation,
        };
        let variables_for = |place: &Place| {
            let mut variables =
                Variables::from([("RANK".to_owned(), "of the worker's shell".to_owned())]);
            add(&mut variables, place);
            variables
        };
        let first = variables_for(&place(0, 1 << 40));
        let second = variables_for(&place(3, 1 << 40));
        let again = variables_for(&place(3, (1 << 40) + 1));
        assert_eq!(
            (first["RANK"].as_str(), second["RANK"].as_str(), second["WORLD_SIZE"].as_str()),
            ("0", "3", "4")
        );
        assert_eq!(first["MASTER_PORT"], second["MASTER_PORT"]);
        assert_ne!(second["MASTER_PORT"], again["MASTER_PORT"]);
        assert_eq!(second["MASTER_ADDR"], "host-a");
    }
}
