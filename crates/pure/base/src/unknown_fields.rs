//! A step of the build scripts that generate messages with rust-protobuf.

/// Returns the generated code with parsers that skip unknown fields. Otherwise each one would take
/// a hundred bytes of memory, and be copied into the log and the state. The generator has no option
/// for this.
pub fn skipping_unknown_fields(code: &str) -> String {
    const KEEP: &str = "::protobuf::rt::read_unknown_or_skip_group(field_number, wire_type, is, \
                        self.mut_unknown_fields())";
    assert_eq!(
        code.matches(KEEP).count(),
        code.matches("fn merge_from(").count(),
        "the generator has changed"
    );
    code.replace(KEEP, "is.skip_field(wire_type)")
}
