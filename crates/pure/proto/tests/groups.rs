//! Which keys and principals belong to a group.

use raftgrid_proto::groups::{SHARED, check_principal, group_of, group_of_key, owns_range};

#[test]
fn a_group_owns_a_range_only_if_it_owns_each_key_in_it() {
    let keys = [
        "",
        "a",
        "groups",
        "groups/",
        "groups/a",
        "groups/a/",
        "groups/a/x",
        "groups/a0",
        "groups/ab/x",
    ];
    let keys = [&keys[..], &["groups/shared/x", "groups0", "z"]].concat();
    let ends = keys.iter().map(|key| Some(key.as_bytes())).chain([None]);
    for (from, to) in ends.flat_map(|to| keys.iter().map(move |from| (from.as_bytes(), to))) {
        let inside = keys
            .iter()
            .map(|key| key.as_bytes())
            .filter(|key| from <= *key && to.is_none_or(|to| *key < to));
        let owners: Vec<_> = inside.map(group_of_key).collect();
        for group in [SHARED, "a"].into_iter().filter(|_| !owners.is_empty()) {
            let owns_all = owners.iter().all(|owner| *owner == Some(group));
            assert_eq!(owns_range(group, from, to), owns_all, "{group} {from:?} {to:?}");
        }
    }
}

#[test]
fn a_principal_names_one_group() {
    assert_eq!(["vision/anna", ""].map(group_of), ["vision", SHARED]);
    assert!(check_principal("vision/anna@example.org").is_ok());
    for wrong in ["anna", "/anna", "a/", "a/b/c", "a b/c", "a/b\n", "../b"] {
        assert!(check_principal(wrong).is_err(), "{wrong}");
    }
}
