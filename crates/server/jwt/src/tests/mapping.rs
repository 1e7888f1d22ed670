//! From claims to principals and roles.

use raftgrid_proto::v1::AccessRole::{ROLE_ADMIN, ROLE_READER, ROLE_SUBMITTER};
use serde_json::{Value, json};

use super::default_mapping;
use crate::Mapping;

#[test]
fn the_strongest_role_wins_and_no_match_needs_a_default() {
    let roles = [("view", ROLE_READER), ("own", ROLE_ADMIN), ("run", ROLE_SUBMITTER)];
    let roles = roles.map(|(value, role)| (value.to_owned(), role)).to_vec();
    let strict = Mapping { roles, default_role: None, ..default_mapping() };
    assert_eq!(strict.role(&json!({"roles": ["view", 7, "own", "run"]})), Ok(ROLE_ADMIN));
    assert_eq!(strict.role(&json!({"roles": "run"})), Ok(ROLE_SUBMITTER));
    for claims in [
        json!({}),
        json!({"roles": "owner"}),
        json!({"roles": ["admin"]}),
        json!({"roles": {"own": 1}}),
    ] {
        assert!(strict.role(&claims).is_err(), "{claims}");
    }
    let open = Mapping { default_role: Some(ROLE_SUBMITTER), ..strict };
    assert_eq!(
        [open.role(&json!({})), open.role(&json!({"roles": "view"}))],
        [Ok(ROLE_SUBMITTER), Ok(ROLE_READER)]
    );
}

#[test]
fn a_dot_is_part_of_a_name_or_of_a_path() {
    for (claim, claims) in [
        ("realm_access.roles", json!({"realm_access": {"roles": ["own"]}})),
        ("https://example.org/roles", json!({"https://example.org/roles": ["own"]})),
        (
            "clients.example.org.roles",
            json!({"clients": {"example": {}, "example.org": {"roles": "own"}}}),
        ),
    ] {
        let roles = vec![("own".to_owned(), ROLE_ADMIN)];
        let mapping = Mapping { roles_claim: claim.to_owned(), roles, ..default_mapping() };
        assert_eq!(mapping.role(&claims), Ok(ROLE_ADMIN), "{claim}");
    }
}

#[test]
fn the_first_pair_that_matches_gives_the_group() {
    let groups = [("/cv", "vision"), ("/nlp", "speech")]
        .map(|(value, group)| (value.to_owned(), group.to_owned()));
    let mapping = Mapping { groups: groups.to_vec(), ..default_mapping() };
    let principal =
        |groups: Value| mapping.principal(&json!({"sub": "anna", "groups": groups})).unwrap();
    assert_eq!(principal(json!(["/nlp", "/cv"])), "vision/anna");
    assert_eq!(principal(json!("/nlp")), "speech/anna");
    assert_eq!(principal(json!(["vision"])), "shared/anna");
}

#[test]
fn two_subjects_never_become_one_principal() {
    let name = |subject: Value| default_mapping().principal(&json!({ "sub": subject }));
    assert!(name(json!("")).is_err() && name(json!(7)).is_err());
    let hashed = name(json!("-a")).expect("OpenID Connect allows it").replace("shared/", "");
    let subjects = ["-a", "_a", "a", "an na", "vision/anna", "YQ==", &"a".repeat(255), &hashed];
    let names = subjects.map(|subject| name(json!(subject)).expect(subject));
    assert!(names.iter().all(|name| raftgrid_proto::groups::check_principal(name).is_ok()));
    assert_eq!(std::collections::BTreeSet::from(names).len(), subjects.len());
    let by_email = Mapping { name_claim: "email".to_owned(), ..default_mapping() };
    let principal =
        |subject: Value| by_email.principal(&json!({"sub": subject, "email": "anna@example.org"}));
    assert_eq!(principal(json!("abc")).unwrap(), "shared/anna@example.org:ba7816bf8f01cfea");
    assert_ne!(principal(json!("abc")).unwrap(), principal(json!("a/b c")).unwrap());
    assert!(principal(Value::Null).is_err());
}
